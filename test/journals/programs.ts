/** Runs programs/journal.ts as a child process. */
import { spawn } from 'node:child_process'
import { join } from 'node:path'
import { bundleProgram } from '../support/node-program.ts'

export interface Program {
  readonly pid: number
  /** The JSON lines that it has printed so far. */
  readonly lines: readonly unknown[]
  /** Resolves once it has printed `count` lines. */
  printed(count: number): Promise<void>
  kill(): void
  /** Resolves when the process has exited. `trouble` is its stderr. */
  readonly ended: Promise<{ readonly code: number | null; readonly signal: string | null; readonly trouble: string }>
}

const file = await bundleProgram(join(import.meta.dirname, 'programs', 'journal.ts'))
const running = new Set<() => void>()

/** Kills the processes that a failed test left running, which might otherwise wait at a barrier forever. */
export function endPrograms(): void {
  for (const kill of running) kill()
}

/** The user, group and working directory of the process. */
export interface ProgramOptions {
  readonly uid?: number
  readonly gid?: number
  readonly cwd?: string
}

export function startProgram(args: readonly (string | number)[], options: ProgramOptions = {}): Program {
  const { uid, gid, cwd } = options
  // The program switches users itself, once it has loaded. With spawn's `uid`, that user would have to read Node and
  // the bundle, which fails if either is in a private folder such as /root.
  const child = spawn(process.execPath, [file, ...args.map(String)], {
    cwd,
    env: { ...process.env, RUN_AS_UID: uid?.toString(), RUN_AS_GID: gid?.toString() },
    stdio: ['ignore', 'pipe', 'pipe'],
  })
  const kill = (): void => void child.kill('SIGKILL')
  running.add(kill)
  child.on('close', () => running.delete(kill))
  const lines: unknown[] = []
  const waiting: { readonly count: number; readonly resolve: () => void }[] = []
  let rest = ''
  let trouble = ''
  child.stdout.setEncoding('utf8').on('data', (text: string) => {
    const parts = (rest + text).split('\n')
    rest = parts.pop() ?? ''
    lines.push(...parts.map((part): unknown => JSON.parse(part)))
    for (const { count, resolve } of waiting) if (lines.length >= count) resolve()
  })
  child.stderr.setEncoding('utf8').on('data', (text: string) => {
    trouble += text
  })
  const ended = new Promise<{ code: number | null; signal: string | null; trouble: string }>((resolve) => {
    child.on('close', (code, signal) => resolve({ code, signal, trouble }))
  })
  return {
    pid: child.pid ?? 0,
    lines,
    printed: (count) =>
      new Promise((resolve, reject) => {
        if (lines.length >= count) resolve()
        else waiting.push({ count, resolve })
        void ended.then((end) => reject(new Error(`It ended after ${lines.length} lines: ${JSON.stringify(end)}`)))
      }),
    kill,
    ended,
  }
}
