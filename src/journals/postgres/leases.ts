/** Leases each entry that is waiting to be sent (`pending` or `sending`) to one worker process. */
import { getProcessOwner, isProcessGone, loadBuiltin } from '../process-owner.ts'
import type { Page, Taking } from '../../core/journal/store.ts'
import { decodeRowPage, readCursor } from './sql/rows.ts'
import { toPlaceId } from './sql/statements.ts'
import type { Statements } from './sql/statements.ts'
import type { Query } from './connection/pool.ts'

export type RunQueries = <Output>(run: (query: Query) => Promise<Output>) => Promise<Output>
interface EndpointScope {
  readonly endpoint: string
  readonly scope: string
}

export class Leases {
  readonly #run: RunQueries
  readonly #sql: Statements
  /** Lease owners whose process has exited. Owner IDs are never reused. */
  readonly #deadOwners = new Set<string>()

  constructor(run: RunQueries, sql: Statements) {
    this.#run = run
    this.#sql = sql
  }

  /**
   * Leases entries that are due and not leased by another worker. The last page also has `left`, a summary of the
   * entries that this call did not lease.
   */
  async take(endpointScope: EndpointScope, limit: number, after: string | undefined, taking: Taking): Promise<Page> {
    const { owner, holdMs, kinds, due, most, sinceMs } = taking
    const size = Math.min(limit, most)
    const placeId = toPlaceId(endpointScope)
    const from = readCursor(after)

    for (;;) {
      const own = [owner, ...this.#deadOwners]
      const values = [placeId, from, kinds, due, own, size, owner, holdMs, sinceMs]
      const rows = await this.#run((query) => query(this.#sql.take, values))
      const page = decodeRowPage(rows)
      if (rows.length >= size) return { ...page, next: String(rows.at(-1)?.['at']) }

      const [left] = await this.#run((query) => query(this.#sql.left, [placeId, kinds, owner]))
      const hasNewDeadOwner = this.#detectDeadOwners((left?.['holders'] as readonly string[] | null) ?? [])
      // A dead owner's entries can be leased now, without waiting for the leases to expire.
      if (hasNewDeadOwner && rows.length === 0) continue

      const nextAtMs = left?.['next_at_ms']
      const strange = Number(left?.['strange'] ?? 0)
      return {
        ...page,
        left: { strange, nextAtMs: hasNewDeadOwner ? 0 : typeof nextAtMs === 'string' ? Number(nextAtMs) : undefined },
      }
    }
  }

  /** @returns whether a new dead owner was found */
  #detectDeadOwners(holders: readonly string[]): boolean {
    const before = this.#deadOwners.size
    for (const holder of holders)
      if (isLeaseOwnerGone(holder.slice(0, holder.lastIndexOf('#')))) this.#deadOwners.add(holder)
    return this.#deadOwners.size > before
  }
}

/** Returns the Linux boot ID. It tells machines apart even if they have the same host name and PIDs. */
function readBootId(): string {
  try {
    return loadBuiltin('node:fs')?.readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim() ?? ''
  } catch {
    // Not on Linux.
    return ''
  }
}

let boot: string | undefined

export function getLeaseOwner(): string {
  boot ??= readBootId()
  return `${boot}/${getProcessOwner()}`
}

/**
 * Whether the process that owns a lease has exited. A process on another machine cannot be checked, so the result is
 * `false` and workers wait until its lease expires.
 */
export function isLeaseOwnerGone(owner: string): boolean {
  boot ??= readBootId()
  return boot !== '' && owner.startsWith(`${boot}/`) && isProcessGone(owner.slice(boot.length + 1))
}
