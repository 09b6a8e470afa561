/** What `sqlJournal` and `mongoJournal` share. Both use the application's own connection, without transactions. */
import { JournalUnavailableError } from '../core/errors.ts'
import type { JournalEntry } from '../core/model/entry/entry.ts'

let processOwner: string | undefined

/**
 * This process's lease owner ID. It is random, because serverless instances can have the same host name and process ID,
 * so these journals cannot tell whether an owner has exited. It is created on first use, because Cloudflare Workers
 * allow no random numbers while a module loads.
 */
export function getRandomOwner(): string {
  processOwner ??= crypto.getRandomValues(new Uint32Array(3)).join('-')
  return processOwner
}

export interface Session<Opened> {
  /** Runs one call of the journal, which it opens first if needed. */
  readonly use: <T>(action: (opened: Opened) => Promise<T>) => Promise<T>
  /** Waits for the running calls, and rejects later ones. */
  readonly close: () => Promise<void>
}

export function createSession<Opened>(open: () => Promise<Opened>): Session<Opened> {
  const running = new Set<Promise<unknown>>()
  let isClosed = false
  let opened: Opened | undefined

  const openAndRun: Session<Opened>['use'] = async (action) => {
    // Cache the result, not its promise. If the serverless request that started the promise ends first, the promise
    // never settles, and later calls would hang on it.
    opened ??= await open()
    return await action(opened)
  }

  return {
    async use(action) {
      if (isClosed) throw new JournalUnavailableError('The journal was closed.', { fault: 'closed' })
      const call = openAndRun(action)
      running.add(call)
      return await call.finally(() => running.delete(call))
    },
    async close() {
      isClosed = true
      await Promise.allSettled(running)
    },
  }
}

/** @throws {JournalUnavailableError} a newer version has written the journal */
export function assertReadableFormat(format: number, newest: number): void {
  if (format > newest) {
    const message = `The journal has format ${format}, and this version reads up to ${newest}. Update billonce.`
    throw new JournalUnavailableError(message, { fault: 'newer-format' })
  }
}

/** The latest `namedAtMs` of each kind, which `remove` records for `knowsSinceMs`. */
export function listLatestByKind(entries: readonly JournalEntry[]): ReadonlyMap<string, number> {
  const latestMs = new Map<string, number>()
  for (const { kind, namedAtMs } of entries) latestMs.set(kind, Math.max(namedAtMs, latestMs.get(kind) ?? -Infinity))
  return latestMs
}
