/**
 * Fetches the payments that the journal does not know. Events are not signed, so made-up ones must not use up the
 * provider's rate limit, which the shop's customers share.
 */
import { raceDeadline } from '../../core/async.ts'
import type { ClientInternals } from '../../core/client/internals.ts'
import { findField } from '../../core/util/json.ts'
import { parseId, parseReceived } from '../../core/util/parse-json.ts'
import { encodeSegment } from '../../core/model/operation/path-template.ts'
import { warnOnce } from '../../core/util/warn-once.ts'
import { requestCredentials } from '../../core/billing-api/credentials.ts'
import { fetchIfRefunded } from './dialects/refunds.ts'
import { MAX_STEP_MS } from './open-payment.ts'
import type { PaymentRef, WebhookSource } from './webhook-source.ts'

/** In this time, each ID is fetched once. */
const WINDOW_MS = 10_000
/** Fetches that find a captured payment do not count, so that a busy day at another site delays no report. */
const MAX_FRUITLESS_FETCHES = 20

export type FetchedPayment =
  | { readonly kind: 'no-status' }
  | { readonly kind: 'not-found' }
  /** `unpaid`: it has failed, or was refunded in full. */
  | ({ readonly kind: 'requires-action' | 'processing' | 'unpaid' } & PaymentRef)
  | ({ readonly kind: 'captured'; readonly amount: number; readonly currency: string } & PaymentRef)

const NO_STATUS: FetchedPayment = { kind: 'no-status' }

export class PaymentFetcher {
  readonly #source: WebhookSource
  /** When the fetch of each ID began, oldest first. */
  readonly #recent = new Map<string, number>()
  /** Those of them that are running, or have found nothing captured. */
  readonly #fruitless = new Set<string>()

  constructor(source: WebhookSource) {
    this.#source = source
  }

  /** Past the limits, there is no request and no status. Never rejects. */
  async fetch(client: ClientInternals, id: string): Promise<FetchedPayment> {
    const { clock } = client.journal
    const nowMs = clock.monotonicMs()
    for (const [oldId, atMs] of this.#recent) {
      if (nowMs < atMs + WINDOW_MS) break
      this.#recent.delete(oldId)
      this.#fruitless.delete(oldId)
    }

    if (this.#recent.has(id) || this.#fruitless.size >= MAX_FRUITLESS_FETCHES) return NO_STATUS
    this.#recent.set(id, nowMs)
    this.#fruitless.add(id)

    // The user's `credentials` can throw, and so can `read`, for a body that is no payment.
    const fetching = fetchPayment(client, this.#source, id).catch(() => NO_STATUS)
    const payment = (await raceDeadline(clock, fetching, nowMs + MAX_STEP_MS)) ?? NO_STATUS
    if (payment.kind === 'captured') this.#fruitless.delete(id)
    return payment
  }
}

async function fetchPayment(
  { billingApi, settings }: ClientInternals,
  source: WebhookSource,
  id: string,
): Promise<FetchedPayment> {
  const { statusPath, read, orderField, notFoundStatuses, refunds } = source.payment
  const { dialect, scope } = settings
  const unsent = { scope, attempts: [], attemptsBegun: 0, request: { keyHeader: dialect.keyHeader(id) } }
  const credentials = await requestCredentials(unsent, settings, billingApi.runtime)
  if ('held' in credentials) return NO_STATUS

  const path = statusPath.slice(1).replace('{id}', encodeSegment(id, 'id'))
  const requests = billingApi.createRequests(dialect.headers, credentials.headers, dialect)
  const response = await requests.get(path)
  if (response === 'not-sent' || response.kind === 'lost') return NO_STATUS

  const { status, body } = response
  if (notFoundStatuses.includes(status)) return { kind: 'not-found' }
  if (status !== 200) {
    if (status !== 429)
      warnOnce(`the webhook's look-up at ${dialect.name} got a ${status}. Check baseUrl and the credentials.`)
    return NO_STATUS
  }

  const json = parseReceived(body)
  const result = read({ status, json })
  const orderId = parseId(findField(json, orderField))
  if (!result) return NO_STATUS
  // An error with a cause is about this request, and not about the payment.
  if (result.status === 'rejected') return result.cause ? NO_STATUS : { kind: 'unpaid', id, orderId }

  // The provider's spelling of the ID is the one that the journal has.
  const found = { id: parseId(result.id) ?? id, orderId }
  if (result.status !== 'succeeded') return { kind: result.status, ...found }
  if (result.amount === 0 || (refunds && (await fetchIfRefunded(refunds, found.id, requests))))
    return { kind: 'unpaid', ...found }
  return { kind: 'captured', ...found, amount: Number(result.amount), currency: String(result.currency).toLowerCase() }
}
