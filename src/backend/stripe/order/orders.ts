/**
 * The entry points for orders. Each one runs the order's state machine (run.ts), and then calls `onPaid` or `onFailed`
 * if they have become due.
 */
import type { Answer } from '../answer.ts'
import { ORDER_KIND } from '../entry.ts'
import type { PaymentEvents } from '../events.ts'
import type { Intent } from '../intent.ts'
import { ExpiringCache } from './cache.ts'
import { createOrderName, findRevisionNumber } from './new-revision.ts'
import { OrderRun } from './run.ts'
import type { RunContext } from './run.ts'
import { IntentSearch } from './search.ts'
import type { OrderRequest, StripeStep } from './situation.ts'
import type { Revision } from './state.ts'

const POLL_CACHE_MS = 1000

export interface OrderResult {
  /** The result for the caller. `undefined` if the order has no payment attempt yet, and for webhooks and `resume`. */
  readonly answer: Answer | undefined
  readonly revisions: readonly Revision[]
  /** Whether this call tried to run `onPaid` or `onFailed`, and one of them still has to run. */
  readonly isCallbackDue: boolean
}

type OrdersContext = Pick<RunContext, 'journal' | 'stripe' | 'callbacks' | 'onError' | 'hasCheckout'>

export class Orders {
  readonly #events: PaymentEvents
  readonly #context: Omit<RunContext, 'journalSinceMs'>
  readonly #warned = new Set<string>()
  #journalSinceMs: number | undefined

  constructor(context: OrdersContext, events: PaymentEvents) {
    const { journal, stripe } = context
    const search = new IntentSearch(stripe, journal.clock)
    const polls: RunContext['polls'] = new ExpiringCache(journal.clock, POLL_CACHE_MS)
    this.#context = { ...context, search, polls }
    this.#events = events
  }

  /** Like `run`, for the requests that always have an answer. */
  async ask(
    operationId: string,
    request: OrderRequest & { kind: 'pay' | 'checkout' | 'reject' | 'cancel' },
  ): Promise<Answer> {
    return (await this.run(operationId, request)).answer ?? { status: 'checking' }
  }

  async run(operationId: string, request: OrderRequest, maySend?: (step: StripeStep) => boolean): Promise<OrderResult> {
    return await this.#events.time(
      () => this.#run(operationId, request, maySend),
      (ended) => ({
        type: 'order',
        call: request.kind === 'reject' ? 'pay' : request.kind,
        key: ended?.revisions.at(-1)?.entry.key,
        result: ended ? (ended.answer?.status ?? 'none') : 'error',
      }),
    )
  }

  async #run(
    operationId: string,
    request: OrderRequest,
    maySend?: (step: StripeStep) => boolean,
  ): Promise<OrderResult> {
    const { journal, callbacks, onError } = this.#context
    for (const warning of request.order?.warnings ?? []) {
      if (!this.#warned.has(warning)) onError(new Error(warning), operationId)
      this.#warned.add(warning)
    }
    await callbacks.register()
    this.#journalSinceMs ??= await journal.step('read', (store) => store.knowsSinceMs(ORDER_KIND))
    const run = new OrderRun({ ...this.#context, journalSinceMs: this.#journalSinceMs }, operationId, request)
    const runCallbacks = async (): Promise<boolean> => {
      // Run callbacks only after a write or in the background. Otherwise every poll from the browser would rerun a
      // failing callback, and a callback that calls `find` on its own order would trigger itself.
      const mayRun = run.order.hasWritten || request.kind === 'webhook' || request.kind === 'resume'
      return mayRun && !(await callbacks.runDue(run.order.revisions.map(({ entry }) => entry)))
    }
    let answer: Answer | undefined
    let isCallbackDue: boolean
    try {
      answer = await run.run(maySend)
    } finally {
      // Ignore a failure to release the leases, because they expire by themselves.
      await run.releaseTries().catch(() => {})
      isCallbackDue = await runCallbacks()
    }
    return { answer, revisions: run.order.revisions, isCallbackDue }
  }

  /**
   * Refreshes the order that a PaymentIntent or Checkout Session belongs to, and restores the order if the journal has
   * lost it.
   *
   * @returns the refreshed order; `undefined` if `intent` belongs to no order of this scope
   */
  async refresh(intent: Intent, account: string | undefined): Promise<OrderResult | undefined> {
    const { journal } = this.#context
    if (intent.key === '') return undefined
    const entry = await journal.get(intent.key)
    const operationId = entry?.operationId ?? (intent.scope === journal.place.scope ? intent.order : '')
    if (operationId === '') return undefined
    const revisionNumber =
      entry?.revision ?? findRevisionNumber(createOrderName(journal.place.scope, operationId), intent.key)
    if (revisionNumber === undefined) return undefined
    return await this.run(operationId, { kind: 'webhook', found: { intent, account, revisionNumber } })
  }
}
