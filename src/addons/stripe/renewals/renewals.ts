/**
 * Keeps an entry for each subscription, paid invoice and reversal. Webhooks, the sweep, `restore` and a paid sign-up only
 * name an object. We then read its entry, fetch the object, and write if the entry is unchanged, so no state goes back.
 */
import type { JournalEntry } from '../../../core/model/entry.ts'
import type { JsonValue } from '../../../core/model/json.ts'
import type { StripeApi } from '../api/api.ts'
import type { Intent } from '../api/intent.ts'
import { getField, getString } from '../api/response.ts'
import type { ReportError } from '../events.ts'
import type { CallbackRunner } from '../callbacks/runner.ts'
import { trySave } from '../records.ts'
import type { Orders } from '../order/orders.ts'
import { digest } from '../order/state.ts'
import type { Refunds, WebhookResult } from '../refund/refunds.ts'
import type { RenewalSettings } from './callbacks.ts'
import { Reader, UnclearReadError } from './read.ts'
import type { Invoice } from './read.ts'
import { traceReversal } from './reversals.ts'
import { decodeSweep, decodeTracked, encodeTracked } from './state.ts'
import type { Listener, Ref, Tracked } from './state.ts'
import type { RenewalStore } from './store.ts'

export interface RenewalContext {
  readonly store: RenewalStore
  readonly stripe: StripeApi
  readonly orders: Orders
  readonly refunds: Refunds
  readonly callbacks: CallbackRunner
  readonly onError: ReportError
  readonly settings: RenewalSettings
}

/** The names of the callbacks and options that the processes of the scope have. */
export type InScope = ReadonlySet<string>

/** An object's current state, and the listeners that have to get it. */
interface Observed extends Omit<Tracked, 'due' | 'done' | 'isStale' | 'eventIds'> {
  readonly listeners: readonly Listener[]
}

/** The listeners for which each type of object is read. A paid invoice can make a subscription active. */
const READ_FOR: Readonly<Record<Ref['type'], readonly Listener[]>> = {
  subscription: ['onSubscription'],
  invoice: ['grants', 'onInvoicePaid', 'onSubscription'],
  refund: ['grants', 'reversals'],
  dispute: ['grants', 'reversals'],
}
const EVENT_TYPES: readonly (readonly [RegExp, Ref['type']])[] = [
  [/^customer\.subscription\./, 'subscription'],
  [/^invoice\.(?:paid|payment_succeeded)$/, 'invoice'],
  [/^(?:charge\.)?refund\./, 'refund'],
  [/^charge\.dispute\./, 'dispute'],
]
const INVOICE_LISTENERS: readonly Listener[] = ['grants', 'onInvoicePaid']
const ACTIVE_STATUSES = ['trialing', 'active', 'past_due']
const MAX_EVENT_IDS = 20
/** How often an object is fetched while other calls keep writing its entry. After that, a background run reads it. */
const MAX_READS = 5

export function isNeeded(type: Ref['type'], inScope: InScope): boolean {
  return READ_FOR[type].some((name) => inScope.has(name))
}

/** Takes only the ID from a snapshot or a thin event, because the rest has the API version of its time. */
export function parseEventRef(event: JsonValue | undefined, account: string | undefined): Ref | undefined {
  const [, type] = EVENT_TYPES.find(([pattern]) => pattern.test(getString(event, 'type').replace(/^v1\./, ''))) ?? []
  const id = getString(getField(event, 'related_object') ?? getField(getField(event, 'data'), 'object'), 'id')
  return type && id !== '' ? { type, id, account } : undefined
}

export class Renewals {
  readonly context: RenewalContext

  constructor(context: RenewalContext) {
    this.context = context
  }

  /** One process reads for all, so it has to store what the callbacks of the others need too. */
  async listInScope(): Promise<InScope> {
    const { callbacks, settings } = this.context
    await callbacks.register()
    const names = new Set(await callbacks.listInScope())
    // Names are never removed from the record, so this is how `reversals` is turned off again.
    if (settings.onReversed && !settings.reversals) names.delete('reversals')
    return names
  }

  async handleEvent(event: JsonValue | undefined, account: string | undefined): Promise<WebhookResult> {
    const ref = parseEventRef(event, account)
    if (!ref) return 'done'
    const inScope = await this.listInScope()
    return isNeeded(ref.type, inScope) ? await this.refresh(ref, inScope, [getString(event, 'id')]) : 'done'
  }

  /** Delivers the plan and the credits of a paid sign-up before its caller gets the answer. */
  async handleSignUp({ session }: Intent, account: string | undefined): Promise<void> {
    await this.refreshEarly('subscription', session?.checkout.subscription, account)
    await this.refreshEarly('invoice', session?.invoiceId, account)
  }

  /** Refreshes an object that a call has come across. Never rejects, because the sweep gets there too. */
  async refreshEarly(type: Ref['type'], id: string | undefined, account: string | undefined): Promise<void> {
    try {
      const inScope = await this.listInScope()
      if (id !== undefined && isNeeded(type, inScope)) await this.refresh({ type, id, account }, inScope)
    } catch (error) {
      this.context.onError(error, id)
    }
  }

  /**
   * Stores the object's current state, and runs its callbacks. Once this resolves, background runs finish what is left.
   *
   * @throws {JournalUnavailableError} nothing may be stored
   */
  async refresh(ref: Ref, inScope: InScope, eventIds: readonly string[] = []): Promise<WebhookResult> {
    const { store, onError } = this.context
    const journal = store.tracked
    for (let reads = 0; ; reads += 1) {
      const entry = await store.load(ref)
      const before = decodeTracked(entry)
      if (ref.type === 'invoice' && isInvoiceStored(before, inScope)) return await this.runCallbacks(entry)
      let after: Tracked = { ...before, isStale: true }
      try {
        if (reads < MAX_READS) after = applyObserved(before, await this.#observe(ref, before, inScope), inScope)
      } catch (error) {
        // One lost response is not worth a report.
        if (before.isStale || !(error instanceof UnclearReadError)) onError(error, ref.id)
      }
      // Remember even a foreign object's events. Otherwise a sweep in short runs could spend each run on fetching those.
      if (entry.version === 0 && after.status === '' && !after.isStale && eventIds.length === 0) return 'done'
      // Write even if nothing has changed, so that a slower call cannot store a state that lay in between.
      const seen = [...new Set([...before.eventIds, ...eventIds])].slice(-MAX_EVENT_IDS)
      const next = encodeTracked(entry, { ...after, eventIds: seen }, journal.clock.nowMs())
      if (await trySave(journal, entry, next)) return await this.runCallbacks(next)
    }
  }

  async runCallbacks(entry: JournalEntry): Promise<WebhookResult> {
    const { callbacks, refunds } = this.context
    const { isStale, refundKey } = decodeTracked(entry)
    const isDone = await callbacks.runDue([entry])
    const refund = refundKey === undefined ? undefined : await refunds.context.journal.get(refundKey)
    if (refund) await callbacks.runDue([refund])
    if (isStale) return 'unclear'
    return isDone ? 'done' : 'callback-due'
  }

  /** @returns `undefined` if the object does not concern this scope */
  async #observe(ref: Ref, before: Tracked, inScope: InScope): Promise<Observed | undefined> {
    const reader = new Reader(this.context.stripe, ref.account)
    if (ref.type === 'subscription') return await this.#observeSubscription(reader, ref.id, before)
    if (ref.type === 'invoice') return await this.#observeInvoice(reader, ref.id, inScope)
    const traced = await traceReversal(this.context, reader, ref, inScope)
    if (!traced || (traced.invoice && this.#isForeign(traced.invoice))) return undefined
    const { payload, invoice, listeners, refundKey } = traced
    await this.#refreshEarlierInvoice(invoice, ref.account, inScope)
    const { status } = payload.reversal
    return { status, stateId: status, payload, listeners, refundKey, invoice: payload.reversal.invoice }
  }

  async #observeSubscription(reader: Reader, id: string, before: Tracked): Promise<Observed | undefined> {
    const plan = await reader.findPlan(id)
    if (!plan || this.#isForeign(plan)) return undefined
    const { status } = plan
    const hasPaid =
      before.hasPaid === true || (await reader.hasPaidInvoice(id)) || (await reader.hasBegunWithoutInvoice(id))
    const payload = { type: 'subscription', plan, isActive: hasPaid && ACTIVE_STATUSES.includes(status) } as const
    return { status, stateId: digest(JSON.stringify(payload)), payload, hasPaid, listeners: ['onSubscription'] }
  }

  async #observeInvoice(reader: Reader, id: string, inScope: InScope): Promise<Observed | undefined> {
    const { store } = this.context
    const { account } = reader
    const invoice = await reader.findInvoice(id)
    if (invoice?.paidAtMs === undefined || this.#isForeign(invoice)) return undefined
    // No event of the subscription tells that its first debit has succeeded.
    const plan = { type: 'subscription', id: invoice.subscription, account } as const
    if (isNeeded(plan.type, inScope) && !decodeTracked(await store.load(plan)).hasPaid)
      await this.refresh(plan, inScope)
    for (const credited of new Set(invoice.lines.flatMap((line) => line.credited?.invoice ?? []))) {
      if (credited === id || (await store.load({ type: 'invoice', id: credited, account })).state === 'succeeded')
        continue
      await this.#refreshEarlierInvoice(await reader.findInvoice(credited), account, inScope)
    }
    return { status: 'paid', stateId: 'paid', payload: { type: 'invoice', invoice }, listeners: INVOICE_LISTENERS }
  }

  /** Delivers an invoice ahead of what refers to it, unless it was paid before the first start. */
  async #refreshEarlierInvoice(
    invoice: Invoice | undefined,
    account: string | undefined,
    inScope: InScope,
  ): Promise<void> {
    if (invoice?.paidAtMs === undefined || !isNeeded('invoice', inScope)) return
    const { store } = this.context
    const ref = { type: 'invoice', id: invoice.id, account } as const
    // An invoice that is done stays so, even if the shop has added a listener since.
    if ((await store.load(ref)).state === 'succeeded') return
    if (invoice.paidAtMs >= decodeSweep(await store.loadSweep()).startMs) await this.refresh(ref, inScope)
  }

  #isForeign({ scope }: { readonly scope: string }): boolean {
    return scope !== '' && scope !== this.context.store.tracked.place.scope
  }
}

/** A paid invoice never changes, so it is fetched again only for a listener that is new. */
function isInvoiceStored({ status, isStale, due, done }: Tracked, inScope: InScope): boolean {
  const known = [...due, ...done]
  return status !== '' && !isStale && INVOICE_LISTENERS.every((name) => !inScope.has(name) || known.includes(name))
}

function applyObserved(before: Tracked, observed: Observed | undefined, inScope: InScope): Tracked {
  if (!observed) return { ...before, isStale: false }
  const { listeners, ...state } = observed
  const done = state.stateId === before.stateId ? before.done : []
  const due = listeners.filter((name) => (inScope.has(name) || before.due.includes(name)) && !done.includes(name))
  return { ...before, ...state, done, due, isStale: false }
}
