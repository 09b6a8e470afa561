/**
 * Serves one request about one order. Each try is a revision of the order's `charge`, and the journal opens a revision
 * only if all earlier ones are rejected. That compare-and-set decides every race between devices and servers.
 */
import { raceDeadline } from '../../core/async.ts'
import { readCall } from '../../core/client/call-options.ts'
import { buildOutcome } from '../../core/client/internals.ts'
import type { ClientInternals } from '../../core/client/internals.ts'
import {
  describeOperation,
  InvalidInputError,
  NotFoundError,
  NotSucceededError,
  OperationConflictError,
  RevisionRefusedError,
} from '../../core/errors.ts'
import type { ChargeParams } from '../../core/model/builtin-writes.ts'
import { isUnprocessedTry, TRY_FIELD } from '../../core/model/checkout-try.ts'
import type { JournalEntry, RejectedEntry } from '../../core/model/entry.ts'
import { createFingerprint } from '../../core/model/fingerprint.ts'
import type { JsonValue } from '../../core/model/json.ts'
import { readOperation } from '../../core/model/operation.ts'
import type { AnyWriteDefinition } from '../../core/model/operation.ts'
import { readActionUrl } from '../../core/model/outcome.ts'
import type { Outcome } from '../../core/model/outcome.ts'
import { HOUR_MS } from '../../core/model/time.ts'
import type { Progress } from '../../core/model/verdict.ts'
import { describeCallbackError } from '../../core/receiver/credentials.ts'
import type { PageAnswer } from '../page-routes/responses.ts'
import { MAX_STEP_MS, rejectIfCanceled, resend } from './open-payment.ts'
import type { LookUpResult, RecentLookUps } from './open-payment.ts'
import type { CheckoutOrder, CheckoutRoutesOptions } from './options.ts'
import * as rules from './rules.ts'
import type { OrderState } from './rules.ts'

/** A shopper who has left must not be charged the next day, although the provider would still know the key. */
const MAX_RESEND_MS = HOUR_MS
/** The page waits 30 s for a response. */
const MAX_CHARGE_MS = 20_000

/** What the page has sent for one click. */
export interface PageTry {
  readonly key: string
  readonly token: string
  /** The price that the shopper saw. */
  readonly amount: number
  readonly currency: string
}

export class OrderPayment {
  readonly #client: ClientInternals
  readonly #lookUps: RecentLookUps
  readonly #id: string
  #revisions: readonly JournalEntry[] = []
  /** This request's latest look-up of each revision, by key. */
  readonly #results = new Map<string, LookUpResult>()

  constructor(client: ClientInternals, lookUps: RecentLookUps, id: string) {
    client.calls.assertOpen()
    this.#client = client
    this.#lookUps = lookUps
    this.#id = id
  }

  /** Returns the order's state, or `undefined` if it is unpaid and there is no failure to report. */
  async find(order: CheckoutOrder): Promise<PageAnswer | undefined> {
    if (order.paid) return await this.#answerPaidOrder()
    const state = await this.#update({ isForced: false })
    if (state.kind !== 'unpaid') return await this.#answer(state)
    const last = state.tries.at(-1)
    const answer = last && !isUnprocessedTry(last) && (await this.#answerRejected(last))
    if (order.amount === 0) return rules.NOT_POSSIBLE
    if (rules.isAtCap(state.tries)) return rules.TOO_MANY_TRIES
    return answer && !rules.hasKeyConflict(last) ? answer : undefined
  }

  /** Sends the try if it is new and the order allows it, and returns the order's state. */
  async pay(order: CheckoutOrder, pageTry: PageTry, cancel: CheckoutRoutesOptions['cancel']): Promise<PageAnswer> {
    if (order.paid) return await this.#answerPaidOrder()
    // `backend()` sends the same keys on every device, and a saved card has one token, so neither identifies a click.
    const { digest = '' } = createFingerprint({ digest: [pageTry.key, pageTry.token, pageTry.amount] }, ['digest'])
    const isOwn = (entry: JournalEntry): boolean =>
      rules.isRevisionForTry(entry, digest) && !rules.hasKeyConflict(entry)
    const params = toChargeParams(order, pageTry.token)

    let state = await this.#update({ isForced: false, digest })
    if (state.kind === 'open' && cancel && !this.#revisions.some(isOwn) && !this.#findRefusal(params, pageTry))
      state = await this.#cancelChallenge(state.entry, cancel)
    if (state.kind === 'unpaid' && !state.tries.some(isOwn)) {
      const answer = this.#findRefusal(params, pageTry) ?? (await this.#charge(params, digest))
      if (answer) return answer
      // Another device may have opened or paid a revision meanwhile, and then this page must not hear "no".
      state = await this.#read()
    }
    if (state.kind !== 'unpaid') return await this.#answer(state)
    const own = state.tries.findLast(isOwn)
    // A try that could not open is not stored. The page sends it again.
    if (!own) return rules.CHECKING
    logIfShopFault(own)
    return await this.#answerRejected(own)
  }

  /** See `CheckoutRoutes.refresh`. */
  async refresh(): Promise<Outcome> {
    const state = await this.#update({ isForced: true })
    const entry = state.kind === 'unpaid' ? state.tries.at(-1) : state.entry
    if (!entry) throw new NotFoundError("The journal has no try for this order in this client's scope and endpoint.")
    await this.#runHandler(entry)
    const outcome = buildOutcome(this.#client, entry)
    const { kind = 'no-answer' } = this.#results.get(entry.key) ?? {}
    if (state.kind !== 'open' || entry.contradiction || kind !== 'no-answer') return outcome
    const cause = this.#client.receiver.findLookUp(entry)
      ? 'the provider gave no answer to its look-up. Call refresh again later'
      : "it cannot be looked up. That needs a lookUp, or statusPath and the provider's first response"
    throw new NotSucceededError(`${describeOperation(entry)} is still open: ${cause}.`, outcome)
  }

  async #read(): Promise<OrderState> {
    const stored = await this.#client.journal.findRevisions({ kind: 'charge', operationId: this.#id })
    this.#revisions = await Promise.all(stored.map((entry) => rejectIfCanceled(this.#client, entry)))
    return rules.decideOrderState(this.#revisions)
  }

  /** Looks the open revision up, and resends it if it still has no response. */
  async #update({ isForced, digest }: { readonly isForced: boolean; readonly digest?: string }): Promise<OrderState> {
    let state = await this.#read()
    if (state.kind === 'open') state = await this.#lookUp(state.entry, isForced)
    if (state.kind !== 'open') return state
    const after = await resend(this.#client, state.entry, rules.isRevisionForTry(state.entry, digest))
    if (after === state.entry) return state
    // The provider replays its first response, which may be out of date.
    return after.state === 'accepted' ? await this.#lookUp(after, isForced) : await this.#read()
  }

  async #lookUp(entry: JournalEntry, isForced: boolean): Promise<OrderState> {
    this.#results.set(entry.key, await this.#lookUps.lookUp(this.#client, entry, isForced))
    return await this.#read()
  }

  /** Only the look-up afterwards counts, because the shopper may have confirmed at the same moment. */
  async #cancelChallenge(
    entry: JournalEntry,
    cancel: NonNullable<CheckoutRoutesOptions['cancel']>,
  ): Promise<OrderState> {
    const { clock } = this.#client.journal
    const outcome = buildOutcome(this.#client, entry)
    if (outcome.status !== 'accepted' || this.#describeOpen(entry).status !== 'requires-action')
      return { kind: 'open', entry }
    try {
      await raceDeadline(clock, Promise.resolve(cancel(outcome)), clock.monotonicMs() + MAX_STEP_MS)
    } catch (error) {
      console.error(`billonce: ${describeOperation(entry)}: ${describeCallbackError('cancel', error)}`)
    }
    return await this.#lookUp(entry, true)
  }

  /** Why a new try cannot be sent, even once all earlier ones are rejected. */
  #findRefusal(params: ChargeParams, shown: PageTry): PageAnswer | undefined {
    try {
      readOperation(this.#definition, params)
    } catch (error) {
      return refuseInvalid(error)
    }
    if (rules.isAtCap(this.#revisions)) return rules.TOO_MANY_TRIES
    const isShown = shown.amount === params.amount && shown.currency.toLowerCase() === params.currency.toLowerCase()
    return isShown ? undefined : { status: 'refused', code: 'price-changed' }
  }

  /**
   * Opens the next revision and sends it.
   *
   * @returns `undefined` if the answer depends on the other revisions
   */
  async #charge(params: ChargeParams, digest: string): Promise<PageAnswer | undefined> {
    const { calls, receiver, settings } = this.#client
    const revision = (this.#revisions.at(-1)?.revision ?? 0) + 1
    const lengthMs = Math.min(MAX_RESEND_MS, receiver.getFacts('charge').window.lengthMs)
    const options = { operationId: this.#id, revision, sendBeforeMs: lengthMs }
    const { call } = readCall(this.#client, this.#definition, params, options)
    const operation = { ...call.operation, fingerprint: { ...call.operation.fingerprint, [TRY_FIELD]: digest } }
    const budget = calls.createBudget(Math.min(MAX_CHARGE_MS, settings.policy.deadlineMs))
    try {
      // With shared IDs, a plain decline would allow no next revision, because another journal might have sent this one.
      const outcome = await calls.run({ ...call, operation, names: 'own', resendForMs: lengthMs }, budget)
      if (outcome.revision !== revision) return undefined
      if (outcome.status === 'succeeded') return rules.toPaidAnswer(outcome.receipt.id, params.amount, params.currency)
      return outcome.status === 'accepted' ? toProgressAnswer(outcome) : undefined
    } catch (error) {
      // Another try has taken this revision.
      if (error instanceof OperationConflictError && !error.fields.includes('endpoint')) return undefined
      if (error instanceof RevisionRefusedError && error.reason !== 'unrecorded-refusal') return undefined
      return refuseInvalid(error)
    }
  }

  /** The shop's own data counts even if the journal knows nothing of the payment. Nothing is sent for such an order. */
  async #answerPaidOrder(): Promise<PageAnswer> {
    const state = await this.#read()
    return state.kind === 'paid' ? await this.#answer(state) : { status: 'paid', payment: {} }
  }

  async #answer({ kind, entry }: Exclude<OrderState, { kind: 'unpaid' }>): Promise<PageAnswer> {
    if (kind === 'paid') {
      await this.#runHandler(entry)
      return rules.answerPaid(entry)
    }
    const answer = this.#describeOpen(entry)
    if (answer.status !== 'checking') await this.#client.calls.markSeen(entry)
    return answer
  }

  async #answerRejected(entry: RejectedEntry): Promise<PageAnswer> {
    await this.#client.calls.markSeen(entry)
    return rules.answerRejected(entry)
  }

  #describeOpen(entry: JournalEntry): PageAnswer {
    const result = this.#results.get(entry.key)
    if (entry.contradiction || result?.kind === 'not-stored') return rules.CHECKING
    const stored = entry.state === 'accepted' ? entry : undefined
    if (result?.kind !== 'in-progress') return stored ? toProgressAnswer(stored) : rules.CHECKING
    // A provider may send the link only in its first response.
    const nextAction = readActionUrl(result.nextAction) ? result.nextAction : stored?.nextAction
    return toProgressAnswer({ progress: result.progress, nextAction })
  }

  async #runHandler(entry: JournalEntry): Promise<void> {
    await this.#client.handlers.runForCall(entry, this.#client.calls.createBudget())
  }

  get #definition(): AnyWriteDefinition {
    // Every client defines the built-in kinds.
    return this.#client.receiver.definitions.get('charge') as AnyWriteDefinition
  }
}

/** Of the page's values, only the token reaches the provider. A database has `null` or `''` for a missing value. */
function toChargeParams(
  { amount, currency, customer, description, metadata }: CheckoutOrder,
  token: string,
): ChargeParams {
  return {
    amount,
    currency,
    paymentMethod: token || undefined,
    customer: customer || undefined,
    description: description || undefined,
    metadata: metadata ?? undefined,
  }
}

function toProgressAnswer(open: {
  readonly progress: Progress
  readonly nextAction?: JsonValue | undefined
}): PageAnswer {
  if (open.progress === 'processing') return { status: 'processing' }
  return { status: 'requires-action', url: readActionUrl(open.nextAction) }
}

/** Rethrows any error but an `InvalidInputError`, before which nothing is stored. */
function refuseInvalid(error: unknown): PageAnswer {
  if (!(error instanceof InvalidInputError)) throw error
  console.error(`billonce: an order cannot be charged. Check what order() and body() return: ${error.message}`)
  return rules.NOT_POSSIBLE
}

/** A wrong secret key or a missing field fails every shopper, and must not pass for a run of bad cards. */
function logIfShopFault(entry: RejectedEntry): void {
  const { kind, code, status } = entry.rejection
  const title = `billonce: ${describeOperation(entry)}`
  if (isUnprocessedTry(entry))
    console.error(`${title} was not processed by the provider (${code}). Nothing was charged, and it is not resent.`)
  else if (kind === 'invalid')
    console.error(`${title} was rejected as invalid (${status}). billonce show --body has the provider's response.`)
}
