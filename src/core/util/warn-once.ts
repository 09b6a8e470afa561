import { writeLog } from './logger.ts'

const logged = new Set<string>()

/** Logs a warning about the caller's code, unless this process has already logged the same one. */
export function warnOnce(message: string): void {
  if (!logged.has(message)) writeLog('warn', `billonce: ${message}`)
  logged.add(message)
}
