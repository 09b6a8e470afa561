/** Gives each deliverable entry to one worker process, and tells the workers when there are new entries. */
import { builtin, isGone, ownerOfProcess } from '../../core/journal/owner.ts'
import type { Page, Taking } from '../../core/journal/store.ts'
import { pageOf, readCursor } from './rows.ts'
import { placeIdOf } from './statements.ts'
import type { Statements } from './statements.ts'
import type { Query } from './pool.ts'

type Ask = <Answer>(run: (query: Query) => Promise<Answer>) => Promise<Answer>
interface Place {
  readonly endpoint: string
  readonly scope: string
}

/** A slow look is repeated less often, but at least this often. */
const MOST_POLL_MS = 30_000

export class Claims {
  readonly #ask: Ask
  readonly #sql: Statements
  readonly #pollMs: number
  /** Holders that are certainly gone. An owner never comes back. */
  readonly #gone = new Set<string>()
  readonly #watches = new Set<() => void>()

  constructor(ask: Ask, sql: Statements, pollMs: number) {
    this.#ask = ask
    this.#sql = sql
    this.#pollMs = pollMs
  }

  /** Returns entries that are due and free. The last page also says what is left. */
  async take(place: Place, limit: number, after: string | undefined, taking: Taking): Promise<Page> {
    const { owner, holdMs, kinds, due, most, sinceMs } = taking
    const size = Math.min(limit, most)
    const placeId = placeIdOf(place)
    const from = readCursor(after)
    for (;;) {
      const own = [owner, ...this.#gone]
      const values = [placeId, from, kinds, due, own, size, owner, holdMs, sinceMs]
      const rows = await this.#ask((query) => query(this.#sql.take, values))
      const page = pageOf(rows)
      if (rows.length >= size) return { ...page, next: String(rows.at(-1)?.['at']) }
      const [left] = await this.#ask((query) => query(this.#sql.left, [placeId, kinds, owner]))
      const isNews = this.#learnGone((left?.['holders'] as readonly string[] | null) ?? [])
      // The holder of some entries is gone, so they are free now and not only when its lease expires.
      if (isNews && rows.length === 0) continue
      const nextAtMs = left?.['next_at_ms']
      const strange = Number(left?.['strange'] ?? 0)
      return {
        ...page,
        left: { strange, nextAtMs: isNews ? 0 : typeof nextAtMs === 'string' ? Number(nextAtMs) : undefined },
      }
    }
  }

  /** @returns whether another holder was found to be gone */
  #learnGone(holders: readonly string[]): boolean {
    const before = this.#gone.size
    for (const holder of holders) if (isHolderGone(holder.slice(0, holder.lastIndexOf('#')))) this.#gone.add(holder)
    return this.#gone.size > before
  }

  /** @returns a function that stops the watch */
  watch(place: Place, kinds: () => readonly string[], onDeliverable: () => void): () => void {
    const placeId = placeIdOf(place)
    let isOver = false
    let timer: ReturnType<typeof setTimeout> | undefined
    const later = (ms: number): void => {
      timer = setTimeout(() => void look(), ms)
      ;(timer as { unref?: () => void }).unref?.()
    }
    const look = async (): Promise<void> => {
      const tookMs = await this.#look(placeId, kinds(), () => {
        if (!isOver) onDeliverable()
      })
      // A look that takes long is repeated less often.
      if (!isOver) later(Math.max(this.#pollMs, Math.min(20 * tookMs, MOST_POLL_MS)))
    }
    const stop = (): void => {
      isOver = true
      clearTimeout(timer)
      this.#watches.delete(stop)
    }
    this.#watches.add(stop)
    later(this.#pollMs)
    return stop
  }

  close(): void {
    for (const stop of this.#watches) stop()
  }

  /** @returns how long the statement took, in milliseconds */
  async #look(placeId: string, kinds: readonly string[], onDeliverable: () => void): Promise<number> {
    let tookMs = 0
    try {
      const found = await this.#ask(async (query) => {
        const beganAtMs = performance.now()
        const rows = await query(this.#sql.isAnything, [placeId, kinds])
        tookMs = performance.now() - beganAtMs
        return rows
      })
      if (found.length > 0) onDeliverable()
    } catch {
      // The next delivery run meets the same error and reports it.
    }
    return tookMs
  }
}

/** Identifies the machine since its last start. Two machines may have the same host name and process ids. */
function bootId(): string {
  try {
    return builtin('node:fs')?.readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim() ?? ''
  } catch {
    // Not on Linux.
    return ''
  }
}

let boot: string | undefined

export function ownerHere(): string {
  boot ??= bootId()
  return `${boot}/${ownerOfProcess()}`
}

/** Processes on other machines cannot be checked. Their leases decide. */
export function isHolderGone(owner: string): boolean {
  boot ??= bootId()
  return boot !== '' && owner.startsWith(`${boot}/`) && isGone(owner.slice(boot.length + 1))
}
