/** Skip a test on Windows only for a Unix feature, and name that feature in a comment. */
export const isWindows: boolean = process.platform === 'win32'

/** The signal that a parent sees after its child has killed itself. Windows reports only an exit code. */
export const SELF_KILL_SIGNAL: 'SIGKILL' | null = isWindows ? null : 'SIGKILL'
