/**
 * `payments.signUp`: at most one live subscription for a customer. It chooses one of the orders `name:1`, `name:2`, …,
 * and leaves the rest to `Orders.checkout`. It stores nothing of its own.
 *
 * Concurrent calls need no lock. They choose the same order, which has only one payable session, and they move on from
 * an order only once it is paid or closed, which is permanent.
 */
import { assertObject } from '../../core/util/option-readers.ts'
import { mustBe } from '../../core/errors.ts'
import type { Journal } from '../../core/journal/journal.ts'
import type { JsonValue } from '../../core/util/json.ts'
import { readOperationId } from '../../core/model/operation/key.ts'
import { MINUTE_MS } from '../../core/util/time.ts'
import { SUBSCRIPTION_UNPAID } from './answer.ts'
import type { EmbeddedSignUpAnswer, SignUpAnswer, Subscription } from './answer.ts'
import { SecretKeyError } from './api/api.ts'
import type { ListResult, StripeApi } from './api/api.ts'
import type { FormFields } from './api/form.ts'
import { INTENT_METADATA, parseMetadata } from './api/intent.ts'
import { parseSession } from './api/session.ts'
import type { Session } from './api/session.ts'
import { hasEnded, parseSubscription, SUBSCRIPTIONS_PATH } from './api/subscription.ts'
import type { ReportError } from './events.ts'
import { SESSIONS_PATH } from './entry.ts'
import { loadOrder, MAX_LOST_CANCELS } from './order-ids.ts'
import { checkCheckout, toFields } from './order/checkout-input.ts'
import type { CheckedCheckout, CheckoutParams } from './order/checkout-input.ts'
import { getUnpaidSubscription } from './order/orders.ts'
import type { Orders } from './order/orders.ts'
import { findPaid, isClosed, isIn } from './order/state.ts'
import type { Revision } from './order/state.ts'
import { repeatUntilClear } from './polling.ts'
import type { Pass } from './polling.ts'

/** What a sign-up sells. Every tab and device has to pass the same values: any change replaces the open session. */
export interface SignUpParams extends Pick<CheckoutParams, 'account' | 'createdAt' | 'lifetimeMs'> {
  /**
   * The parameters for creating the session, under Stripe's names, such as `line_items`. The `mode` is always
   * `subscription`. A trial in `subscription_data` applies only to the first subscription under this name.
   */
  readonly stripe: FormFields
  /** Stripe's customer ID, `cus_…`. Create it once for each user, and store it before the first call. */
  readonly customer: string
  /**
   * The URL to which Stripe sends the customer after paying, or a function that builds it from the order's ID.
   *
   * @default the `returnUrl` of the options
   */
  readonly returnUrl?: string | ((orderId: string) => string) | undefined
  /**
   * Returns `true` for a subscription of the customer that may exist beside this one, such as an add-on. Subscriptions
   * that were started under this name always count.
   *
   * @default every subscription counts
   */
  readonly ignore?: ((subscription: Subscription) => boolean | Promise<boolean>) | undefined
}

/** The parameters of a sign-up in Stripe's embedded form. */
export interface EmbeddedSignUpParams extends SignUpParams {
  readonly stripe: FormFields & { readonly ui_mode: 'embedded_page' | 'embedded' }
}

interface Context {
  readonly journal: Journal
  readonly stripe: StripeApi
  readonly orders: Orders
  readonly returnUrl: string
  readonly onError: ReportError
}

type Result = SignUpAnswer | EmbeddedSignUpAnswer

/** One of the name's orders, as the journal and the customer's sessions show it. */
interface KnownOrder {
  readonly id: string
  readonly number: number
  readonly revisions: readonly Revision[]
  /** Newest first. */
  readonly sessions: readonly Session[]
}

/** Stripe gave no clear response, or an order has changed, so everything is read again. */
const AGAIN = { kind: 'unclear' } as const
/** https://docs.stripe.com/api/checkout/sessions/create#create_checkout_session-subscription_data */
const NO_TRIAL = { trial_end: undefined, trial_period_days: undefined, trial_settings: undefined }

/** One call of `payments.signUp`. */
export class SignUp {
  readonly #context: Context
  readonly #name: string
  readonly #params: SignUpParams
  readonly #asked: CheckedCheckout
  /** The order that an answer is about, as far as it is known yet. */
  #orderId: string
  /** Why Stripe has rejected a list. Only `onError` gets it. */
  #rejection: string | undefined

  /** @throws {InvalidInputError} naming the invalid field */
  constructor(context: Context, name: string, params: SignUpParams) {
    mustBe(typeof name === 'string' && name !== '', 'name', 'a string such as plan:user-7')
    assertObject(params, 'params')
    assertObject(params.stripe, 'stripe')
    mustBe((params.stripe['mode'] ?? 'subscription') === 'subscription', 'stripe.mode', 'subscription, or left out')
    mustBe(params.ignore === undefined || typeof params.ignore === 'function', 'ignore', 'a function')
    this.#context = context
    this.#name = name
    this.#params = params
    this.#orderId = readOperationId(`${name}:1`)
    this.#asked = this.#buildCheckout({ hasTrial: true })
  }

  async run(): Promise<Result> {
    const { journal, onError } = this.#context
    try {
      const result = await repeatUntilClear(journal, () => this.#pass())
      return result.kind === 'done' ? result.value : { orderId: this.#orderId, status: 'checking' }
    } catch (error) {
      if (!(error instanceof SecretKeyError)) throw error
      onError(error, this.#orderId)
      return { orderId: this.#orderId, status: 'checking', retryAfterMs: MINUTE_MS }
    }
  }

  async #pass(): Promise<Pass<Result>> {
    // Read the subscriptions last. A session that is paid after that is still unfinished in `known`.
    const sessions = await this.#list(SESSIONS_PATH, {}, parseSession)
    const known = await this.#loadOrders(sessions ?? [])
    const last = known.at(-1)
    this.#orderId = last && !isFinished(last) ? last.id : `${this.#name}:${(last?.number ?? 0) + 1}`
    const listed = sessions && (await this.#list(SUBSCRIPTIONS_PATH, { status: 'all' }, parseSubscription))
    if (this.#rejection !== undefined) {
      this.#context.onError(new Error(`${this.#rejection} Nothing was charged.`), this.#orderId)
      return this.#answer({ status: 'refused', code: 'not-possible' })
    }
    if (!listed) return AGAIN

    const findOrder = (subscription: Subscription): KnownOrder | undefined =>
      known.find((order) => this.#hasStarted(order, subscription))
    const paid = known.findLast(({ revisions }) => findPaid(revisions)?.revision.session?.isSubscription)
    const isMissing = paid && !listed.some((subscription) => this.#hasStarted(paid, subscription))
    const searched = isMissing ? await this.#search(paid) : []
    if (searched === 'unclear') return AGAIN
    if (searched === 'none') return this.#answer({ status: 'checking' })
    const subscriptions = [...listed, ...searched]
    const live = await this.#findLive(subscriptions, findOrder)

    // Nothing may stay payable beside a live subscription, or beside the order that gets the page.
    const others = known.filter((order) => live !== undefined || order.id !== this.#orderId)
    const unsettled = others.findLast((order) => !isSettled(order, subscriptions))
    if (unsettled) return await this.#settle(unsettled)
    if (live) return this.#answer({ status: 'subscribed', subscription: live }, findOrder(live)?.id)

    const checkout = this.#buildCheckout({ hasTrial: !subscriptions.some(findOrder) })
    const answer = await this.#context.orders.checkout(this.#orderId, checkout)
    if (answer.status === 'paid') return AGAIN
    if (answer.status !== 'refused' || answer.code === 'not-possible' || answer.code === 'too-many-tries')
      return this.#answer(answer)
    // With `canceled` or `other-payment`, the order is finished now.
    return answer.code === SUBSCRIPTION_UNPAID ? this.#answer(answer) : AGAIN
  }

  /** Records the order's payment if it has one, and otherwise closes it. */
  async #settle({ id, revisions, sessions }: KnownOrder): Promise<Pass<Result>> {
    const { orders } = this.#context
    const { account, customer } = this.#asked
    const open = sessions.find(isOpen)
    // `cancel` looks for no sessions of an order that is already paid or closed.
    if (open && isFinished({ revisions })) return await orders.refresh(open, account).then(() => AGAIN)

    const { answer, revisions: current } = await orders.run(id, {
      kind: 'cancel',
      account,
      customer,
      isForSignUp: true,
    })

    if (answer?.status === 'processing') return this.#answer(answer, id)
    if (answer?.status !== 'declined') return AGAIN
    return this.#answer(
      { status: 'refused', code: SUBSCRIPTION_UNPAID, subscription: getUnpaidSubscription(current) },
      id,
    )
  }

  /** The name's orders that the journal or Stripe knows, by number. */
  async #loadOrders(listed: readonly Session[]): Promise<KnownOrder[]> {
    // A set also yields the numbers that are added during the loop.
    const numbers = new Set(listed.flatMap((session) => this.#parseNumber(session) ?? []))
    const addSuccessors = (number: number): void => {
      for (let gap = 0; gap <= MAX_LOST_CANCELS; gap += 1) numbers.add(number + gap + 1)
    }
    addSuccessors(0)

    const known: KnownOrder[] = []
    for (const number of numbers) {
      const id = `${this.#name}:${number}`
      const revisions = await loadOrder(this.#context.journal, id)
      const sessions = listed.filter((session) => this.#parseNumber(session) === number)
      if (revisions.length + sessions.length === 0) continue
      known.push({ id, number, revisions, sessions })
      addSuccessors(number)
    }

    return known.sort((a, b) => a.number - b.number)
  }

  /** The subscription that rules out another. One that was started under this name comes first. */
  async #findLive(
    subscriptions: readonly Subscription[],
    findOrder: (subscription: Subscription) => KnownOrder | undefined,
  ): Promise<Subscription | undefined> {
    const live = subscriptions.filter((subscription) => !hasEnded(subscription))
    const own = live.find(findOrder)
    if (own) return own
    for (const other of live) if (!(await this.#params.ignore?.(other))) return other
    return undefined
  }

  /** Finds the subscriptions of a paid order that the customer's list lacks, as after a change of customer. */
  async #search(order: KnownOrder): Promise<Subscription[] | 'none' | 'unclear'> {
    const { stripe, onError } = this.#context
    const result = await stripe.search(this.#asked.account, SUBSCRIPTIONS_PATH, [[INTENT_METADATA.order, order.id]])
    const found = result.kind === 'rejected' ? [] : stripe.parseAll(result, parseSubscription)
    if (!found) return 'unclear'
    const own = found.filter((subscription) => this.#hasStarted(order, subscription))
    if (own.length > 0) return own
    const message = `${order.id} is paid, but Stripe shows its subscription neither for this customer nor in the search, so no other is started. Pass the customer who paid. If you know that the subscription has ended, sign up under another name.`
    onError(new Error(message), order.id)
    return 'none'
  }

  async #list<T>(path: string, query: object, parse: (json: JsonValue) => T | undefined): Promise<T[] | undefined> {
    const { stripe } = this.#context
    const { account, customer } = this.#asked
    const result: ListResult = await stripe.list(account, path, { customer, ...query })
    if (result.kind === 'rejected') this.#rejection = result.detail
    return stripe.parseAll(result, parse)
  }

  #hasStarted({ number, sessions }: KnownOrder, { id, metadata }: Subscription): boolean {
    const hasSameNumber = this.#parseNumber(parseMetadata(metadata)) === number
    return hasSameNumber || sessions.some(({ session }) => session.checkout.subscription === id)
  }

  /** The number of the order in our metadata, if it is one of this name. */
  #parseNumber({ scope, order }: Pick<Session, 'scope' | 'order'>): number | undefined {
    const [, name, number] = /^(.+):([1-9]\d{0,14})$/s.exec(order) ?? []
    const isOwn = scope === this.#context.journal.endpointScope.scope && name?.normalize() === this.#name.normalize()
    return isOwn ? Number(number) : undefined
  }

  #buildCheckout({ hasTrial }: { hasTrial: boolean }): CheckedCheckout {
    const { stripe: given, returnUrl: url, ignore: _ignore, ...rest } = this.#params
    const data = hasTrial ? {} : { subscription_data: { ...toFields(given['subscription_data']), ...NO_TRIAL } }
    const stripe = { ...given, ...data, mode: 'subscription' }
    const returnUrl = typeof url === 'function' ? url(this.#orderId) : url
    return checkCheckout({ ...rest, stripe, returnUrl }, this.#context.returnUrl, this.#context.journal.clock.nowMs())
  }

  #answer<const T>(answer: T, orderId = this.#orderId): { kind: 'done'; value: T & { orderId: string } } {
    return { kind: 'done', value: { orderId, ...answer } }
  }
}

function isFinished({ revisions }: Pick<KnownOrder, 'revisions'>): boolean {
  return findPaid(revisions) !== undefined || isClosed(revisions)
}

function isOpen({ session }: Session): boolean {
  return session.status === 'open'
}

/** Whether the order can start no subscription any more, and has no result that its `onPaid` still waits for. */
function isSettled(order: KnownOrder, subscriptions: readonly Subscription[]): boolean {
  const { revisions, sessions } = order
  if (sessions.some(isOpen)) return false
  if (isFinished(order)) return true
  // A lost order whose subscription has ended is left as it is. Recovering each would cost requests for nothing.
  const started = subscriptions.find(({ id }) => id === sessions[0]?.session.checkout.subscription)
  return started !== undefined && hasEnded(started) && !revisions.some((revision) => isIn(revision, 'draft', 'open'))
}
