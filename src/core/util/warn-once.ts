import { writeLog } from './logger.ts'

export const loggedWarnings: Set<string> = new Set()

/** Logs a warning about the caller's code, unless this process has already logged the same one. */
export function warnOnce(message: string): void {
  if (!loggedWarnings.has(message)) writeLog('warn', `billonce: ${message}`)
  loggedWarnings.add(message)
}
