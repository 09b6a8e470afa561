/** The requests and journal reads for one order of a checkout page. payment-tracker.ts decides when to make them. */
import type { BillingClient } from '../core/client/api.ts'
import { createBillingClient } from '../core/client/client.ts'
import { buildOutcome, getInternals } from '../core/client/internals.ts'
import { InvalidInputError, JournalUnavailableError } from '../core/errors.ts'
import type { Listener } from '../core/events.ts'
import type { JournalStore } from '../core/journal/store.ts'
import type { ChargeParams } from '../core/model/builtin-writes.ts'
import { getQuietAtMs, isDeliverable, isWindowOver } from '../core/model/entry.ts'
import type { JournalEntry } from '../core/model/entry.ts'
import type { Outcome } from '../core/model/outcome.ts'
import { parseRetryAfterMs } from '../core/model/reply.ts'
import { createBackendDialect, toStatusPath } from '../core/receiver/backend.ts'
import type { Dialect } from '../core/receiver/dialect.ts'
import { parseOrder, parseStatusResponse } from './payment-report.ts'
import type { Report } from './payment-report.ts'
import type { Knowledge } from './payment-state.ts'

export interface OrderClientOptions {
  readonly baseUrl: string
  readonly order: string
  readonly fetch: typeof fetch
  readonly journal: JournalStore | undefined
  /** The journal to use if `journal` fails. Switching is safe only because the backend deduplicates by order. */
  readonly fallback: JournalStore
  readonly onEvent: Listener
  /**
   * Called as soon as the response to a payment attempt says "paid". This happens before the journal is written, so the
   * customer does not wait for the disk.
   */
  readonly onPaid: (report: Report) => void
}

/** When an order status was requested. If it came in the response to a payment attempt, `key` is that attempt's key. */
export interface ReportSource {
  readonly atMs: number
  readonly key?: string
}

export class OrderClient {
  readonly #order: string
  readonly #durable: BillingClient
  readonly #fallback: BillingClient
  #client: BillingClient
  #isResuming = false
  /**
   * The state of the durable journal. `opened`: it was read at least once. `abandoned`: it failed and is not read
   * again.
   */
  #storage: 'untried' | 'opened' | 'abandoned' = 'untried'

  constructor({ baseUrl, order, fetch, journal, fallback, onEvent, onPaid }: OrderClientOptions) {
    const base = createBackendDialect()
    const classify: Dialect['classify'] = (reply, asked) => {
      const verdict = base.classify(reply, asked)
      const report = verdict.kind === 'succeeded' ? parseOrder(verdict.receipt.reply, order) : undefined
      if (report?.kind === 'paid') onPaid(report)
      return verdict
    }
    const dialect = { ...base, classify }
    const createClient = (store: JournalStore | undefined): BillingClient => {
      // The scope is the same for all customers, because the backend decides who may pay an order.
      const client = createBillingClient({ baseUrl, scope: 'guest', dialect, journal: store, fetch })
      client.subscribe(onEvent)
      return client
    }
    this.#order = order
    this.#durable = createClient(journal)
    this.#fallback = createClient(fallback)
    this.#client = this.#durable
  }

  /** Asks the backend for the state of the order. Never rejects. */
  async fetchReport(): Promise<{ readonly report: Report; readonly retryAfterMs: number | undefined }> {
    const nonce = createNonce()
    const statusPath = toStatusPath(this.#order)
    const path = `${statusPath}${statusPath.includes('?') ? '&' : '?'}try=${nonce}`
    const request = { method: 'GET', path, body: null, contentType: null, keyHeader: null, headers: {} }
    const reply = await getInternals(this.#client).receiver.send({ request, freshHeaders: {}, expectedStatus: 503 })
    const retryAfterMs = reply !== 'not-sent' && reply.kind === 'http' ? parseRetryAfterMs(reply) : undefined
    return { report: parseStatusResponse(reply, this.#order, nonce), retryAfterMs }
  }

  /**
   * Stores a new payment attempt, then sends it and retries it for up to a minute.
   *
   * @throws {InvalidInputError} a parameter is invalid; nothing was sent
   */
  async charge(params: ChargeParams): Promise<Outcome> {
    // Each payment attempt gets its own key and body. Otherwise a second attempt with the same saved card would get the
    // result of the first, from the journal or from Stripe.
    const idempotencyKey = createNonce()
    const send = (): Promise<Outcome> =>
      this.#client.charge(
        { ...params, metadata: { try: idempotencyKey } },
        { operationId: this.#order, idempotencyKey },
      )
    try {
      const outcome = await send()
      // A success from the local journal may belong to an earlier order with this ID. In that case, send through the
      // fallback journal, so that the backend decides.
      if (outcome.status !== 'succeeded' || outcome.source === 'receiver') return outcome
    } catch (error) {
      if (error instanceof InvalidInputError) throw error
    }
    this.#client = this.#fallback
    return await send()
  }

  /**
   * Sends one more request for each payment attempt that has no result, unless it is over an hour old. Never rejects.
   *
   * @returns the outcome of the latest such attempt, if it has ended
   */
  async resume(): Promise<Outcome | undefined> {
    if (this.#isResuming) return undefined
    this.#isResuming = true
    let outcome: Outcome | undefined
    try {
      for (const { client, entry: open } of await this.#listTries()) {
        if (!isDeliverable(open)) continue
        const internals = getInternals(client)
        const budget = { ...internals.calls.createBudget(), attempts: 1, by: 'resume' } as const
        const { entry, heardReceiver } = await internals.deliveries.getOrStart(open).join(budget)
        outcome = isDeliverable(entry)
          ? undefined
          : buildOutcome(internals, entry, heardReceiver ? 'receiver' : 'journal')
      }
    } catch {
      // Ignore a journal error. The payment attempt stays pending, and the next poll resumes it again.
    }
    this.#isResuming = false
    return outcome
  }

  /**
   * Checks whether any tab has a payment attempt whose result may be missing from the order status requested at `atMs`.
   * Returns the status code to display in that case. Never rejects.
   */
  async findOpenTry({ atMs: askedAtMs, key }: ReportSource): Promise<Knowledge['openTry']> {
    const tries = (await this.#listTries().catch(() => undefined))?.map(({ entry }) => entry)
    if (!tries) return 'checking'
    // The order status came in the response to an earlier attempt, so the latest attempt is still unconfirmed.
    if (key && key !== tries.at(-1)?.key) return 'confirming'
    const open = tries.findLast(
      (entry) =>
        // The attempt can still be sent. Check its age as well as its state, because a journal that is out of space
        // cannot record that the attempt has expired.
        (isDeliverable(entry) && !isWindowOver(entry, askedAtMs)) ||
        // The attempt is no longer sent, but an earlier request may still reach the backend.
        ((entry.state === 'unknown' || entry.state === 'sending') && askedAtMs < getQuietAtMs(entry, 0)) ||
        // The attempt ended after the order status was requested. Ignore an end time in the future, which means that
        // the clock was set back.
        (entry.highestWallMs > askedAtMs && entry.highestWallMs <= Date.now()),
    )
    return open && (open.state === 'pending' && open.reason === 'offline' ? 'offline' : 'confirming')
  }

  /** Stops all retries. Requests in flight still finish. */
  close(): void {
    for (const client of [this.#durable, this.#fallback]) client.close().catch(() => {})
  }

  /**
   * Lists the payment attempts of the durable and the in-memory journal, oldest first. A durable attempt counts even
   * after the switch to the in-memory journal, because a reload would resume it. The first call also creates the
   * database, so that `charge` does not have to wait for that.
   *
   * @throws {JournalUnavailableError} the journal may hold an attempt, and may be readable at the next poll
   */
  async #listTries(): Promise<readonly Try[]> {
    const read = async (client: BillingClient): Promise<Try[]> => {
      const entries = await getInternals(client).journal.findRevisions({ kind: 'charge', operationId: this.#order })
      return entries.map((entry) => ({ client, entry }))
    }
    const inMemory = await read(this.#fallback)
    if (this.#storage === 'abandoned') return inMemory
    try {
      // If both journals have an attempt, use the in-memory one. When a result cannot be stored, the attempt continues
      // in memory under the same key, so that copy is newer.
      const stored = (await read(this.#durable)).filter((a) => !inMemory.some((b) => a.entry.key === b.entry.key))
      this.#storage = 'opened'
      return [...stored, ...inMemory]
    } catch (error) {
      this.#client = this.#fallback
      // A journal that timed out, is blocked, or was readable before may contain a payment attempt. If the browser
      // denies access to storage, no attempt can have been stored.
      const isStuck = error instanceof JournalUnavailableError && ['timeout', 'blocked'].includes(error.fault)
      // If an attempt may be stored, throw, so that the page keeps showing `checking`. Stop throwing once the customer
      // has made a new attempt with the in-memory journal, or the page could never show that it was declined.
      if ((isStuck || this.#storage === 'opened') && inMemory.length === 0) throw error
      this.#storage = 'abandoned'
      return inMemory
    }
  }
}

/** A payment attempt, and the client whose journal holds it. */
interface Try {
  readonly client: BillingClient
  readonly entry: JournalEntry
}

/** Creates a random ID without `crypto.randomUUID`, which is unavailable without HTTPS. */
function createNonce(): string {
  return crypto.getRandomValues(new Uint32Array(4)).join('-')
}
