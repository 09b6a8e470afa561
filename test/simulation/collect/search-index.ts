/** The API's search by operation ID, which has one of the defects that `Setting.search` names. */
import { describePayment, OPEN_STATUSES, wasLearned } from './payment.ts'
import type { Payment } from './payment.ts'
import { MINUTE_MS } from './plan.ts'
import type { Step, Write } from './plan.ts'
import type { Worker } from './worker.ts'
import type { World } from './world.ts'

const LAG_MS = 15 * MINUTE_MS
/** A search that ignores its query lists the newest rows, and does not say that there are more. */
const NEWEST_ROWS = 2

export class SearchIndex {
  /** When the last stall's time was over. */
  stalledUntilMs = 0
  #stall: { readonly sinceMs: number; searchesLeft: number } | undefined
  readonly #world: World

  constructor(world: World) {
    this.#world = world
  }

  stall({ ms, searches }: Step & { do: 'stall' }): void {
    const { line, plan } = this.#world
    if (plan.setting.search !== 'stalls') return

    this.#stall = { sinceMs: this.#getIndexedUntilMs(), searchesLeft: searches }
    this.stalledUntilMs = line.nowMs + ms
  }

  /** @returns the body of the response */
  search(by: Worker, kind: Write['kind'], scope: string, query: string): object {
    const { api, line, plan } = this.#world
    const { keyRetentionMs, search, sharesAccount } = plan.setting
    const untilMs = this.#getIndexedUntilMs()
    const sinceMs = search === 'forgets' ? line.nowMs - keyRetentionMs : 0

    const isListed = (payment: Payment): boolean => {
      const { createdAtMs, isRolledBack, request } = payment
      // No control can show that one row is lost. So it is only lost if the client knows of the 500.
      if (isRolledBack && wasLearned(payment)) return false

      const isInAccount = search !== 'wrong-account' && (sharesAccount || request.scope === scope)
      return isInAccount && request.kind === kind && sinceMs <= createdAtMs && createdAtMs <= untilMs
    }
    const matches = ({ request: { invoice } }: Payment): boolean =>
      search === 'matches-prefix' ? invoice.startsWith(query) : invoice === query

    const listed = api.payments.filter(isListed)
    const found = search === 'ignores-query' ? listed.slice(-NEWEST_ROWS) : listed.filter(matches)
    const rows = found.map((payment) => {
      const hasEnded = (payment.endedAtMs ?? Infinity) <= untilMs
      return hasEnded ? payment : { ...payment, status: OPEN_STATUSES[payment.request.card.split(':')[0]!]! }
    })

    by.note(`searches for ${kind} ${query}: ${rows.map(({ id, status }) => `${id} ${status}`).join(', ') || 'nothing'}`)
    this.#world.count(`search ${search}`)
    return { data: rows.map(describePayment) }
  }

  /** A stall ends after a number of searches, so that the index also catches up between those of one look-up. */
  #getIndexedUntilMs(): number {
    const { line, plan } = this.#world
    if (this.#stall && line.nowMs >= this.stalledUntilMs) {
      this.#stall.searchesLeft -= 1
      if (this.#stall.searchesLeft < 0) this.#stall = undefined
    }

    return this.#stall?.sinceMs ?? line.nowMs - (plan.setting.search === 'lags' ? LAG_MS : 0)
  }
}
