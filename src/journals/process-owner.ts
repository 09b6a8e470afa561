/** Identifies this process as a lease owner, and detects lease owners whose process has exited. */

/** A global symbol, so that two copies of this library in one process get the same owner ID. */
const OWNER = Symbol.for('billonce.owner')

interface ProcessIdentity {
  /**
   * The host name and PID namespace. The host name alone is not enough: two containers that share a journal file can
   * have the same one.
   */
  readonly host: string
  readonly pid: number
  readonly threadId: number
}

export function getProcessOwner(): string {
  const site = globalThis as { [OWNER]?: string }
  site[OWNER] ??= formatIdentity(identifyProcess())
  return site[OWNER]
}

function formatIdentity({ host, pid, threadId }: ProcessIdentity): string {
  return `${pid}/${threadId}/${crypto.getRandomValues(new Uint32Array(2)).join('-')}/${host}`
}

function identifyProcess(): ProcessIdentity {
  const threadId = loadBuiltin('node:worker_threads')?.threadId ?? 0
  return {
    host: `${loadBuiltin('node:os')?.hostname() ?? ''}/${readPidNamespace()}`,
    pid: globalThis.process?.pid ?? 0,
    threadId,
  }
}

function readPidNamespace(): string {
  try {
    return loadBuiltin('node:fs')?.readlinkSync('/proc/self/ns/pid') ?? ''
  } catch {
    // Not on Linux, or no /proc.
    return ''
  }
}

/**
 * Returns `true` only if the process that owns a lease has certainly exited. Returns `false` if its PID was reused, or
 * if the owner is on another machine or in another thread. Other workers then wait for the lease to expire, which is
 * slow but safe.
 */
export function isProcessGone(owner: string): boolean {
  const thisOwner = getProcessOwner()
  if (owner === thisOwner) return false
  const [, pid = '', threadId = '', host = ''] = /^(\d+)\/(\d+)\/[\d-]+\/(.*)$/s.exec(owner) ?? []
  const self = identifyProcess()
  if (pid === '' || host !== self.host) return false
  // The owner ID is not ours. If it still has our PID and thread ID, it is from an exited process whose PID we got.
  if (Number(pid) === self.pid) return Number(threadId) === self.threadId
  try {
    globalThis.process.kill(Number(pid), 0)
    return false
  } catch (error) {
    return (error as { code?: unknown }).code === 'ESRCH'
  }
}

/** Returns a built-in Node module, or `undefined` outside Node. */
export function loadBuiltin<
  Id extends 'node:fs' | 'node:os' | 'node:path' | 'node:timers/promises' | 'node:url' | 'node:worker_threads',
>(id: Id): ReturnType<typeof process.getBuiltinModule<Id>> | undefined {
  return 'process' in globalThis ? globalThis.process.getBuiltinModule?.(id) : undefined
}
