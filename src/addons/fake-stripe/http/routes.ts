/** The supported subset of Stripe's API: paths, their parameters, and their handlers. */
import type { Customers } from '../payments/customers.ts'
import { malformed } from '../errors.ts'
import type { Events } from '../payments/events.ts'
import { readChoice, readMap, readObject, readString, requireString, type Params } from '../form.ts'
import type { Caller, Payments } from '../payments/payments.ts'
import type { Portal } from '../billing/portal.ts'
import { readCart, type Catalog } from '../billing/pricing.ts'
import { Products } from '../billing/products.ts'
import type { Refunds } from '../payments/refunds.ts'
import { withRequiredFields } from '../required-fields.ts'
import type { Sessions } from '../billing/sessions.ts'
import type { Subscriptions } from '../billing/subscriptions.ts'
import type { Usage } from '../billing/usage.ts'

export interface Route {
  /** The route's name, such as `confirm`. A fault selects the route by giving this name as its `kind`. */
  readonly kind: string
  readonly method: 'DELETE' | 'GET' | 'POST'
  /** The first capture group is the object's id. */
  readonly path: RegExp
  /** The resource that a restricted key needs to read, for a GET, or else to write. */
  readonly resource: string
  /** The allowed top-level parameters. Others are rejected. */
  readonly names: readonly string[]
  /** Returns the id of the object to lock, so that only one request works on it at a time. */
  readonly getLockId?: (params: Params, id: string) => string
  readonly run: (params: Params, caller: Caller, id: string) => object
}

/** Parameters of intents from Stripe's OpenAPI description. Many of them are accepted and ignored. */
const SHARED =
  'allowed_payment_method_types amount_details excluded_payment_method_types expand hooks payment_details ' +
  'payment_method payment_method_data payment_method_options receipt_email setup_future_usage shipping'
const DESCRIBING =
  'amount application_fee_amount currency customer customer_account description metadata ' +
  'payment_method_configuration statement_descriptor statement_descriptor_suffix transfer_data transfer_group'
const CONFIRMING =
  'confirmation_token error_on_requires_action mandate mandate_data off_session radar_options return_url use_stripe_sdk'
/** @see https://docs.stripe.com/api/payment_intents/cancel */
const REASONS = ['abandoned', 'duplicate', 'fraudulent', 'requested_by_customer']
/** Parameters of Checkout Sessions. Those that only change the page's fields or looks are accepted and ignored. */
const SESSION =
  'adaptive_pricing after_expiration allow_promotion_codes allowed_payment_method_types automatic_tax ' +
  'billing_address_collection branding_settings cancel_url client_reference_id consent_collection currency ' +
  'custom_fields custom_text customer customer_account customer_creation customer_email customer_update discounts ' +
  'excluded_payment_method_types expand expires_at integration_identifier invoice_creation line_items locale ' +
  'managed_payments metadata mode name_collection optional_items origin_context payment_intent_data ' +
  'payment_method_collection payment_method_configuration payment_method_data payment_method_options permissions ' +
  'phone_number_collection redirect_on_completion return_url saved_payment_method_options setup_intent_data ' +
  'shipping_address_collection shipping_options submit_type subscription_data success_url tax_id_collection ui_mode ' +
  'wallet_options'
const CURSORS = 'ending_before expand limit starting_after'
const PAGING = `created ${CURSORS}`

const MAX_EXPAND_DEPTH = 4

const splitNames = (...lists: string[]): string[] => lists.flatMap((list) => list.split(' '))
const lockById = (_params: Params, id: string): string => id

/** The state that the routes read and change. */
interface Resources {
  readonly payments: Payments
  readonly sessions: Sessions
  readonly subscriptions: Subscriptions
  readonly catalog: Catalog
  readonly customers: Customers
  readonly portal: Portal
  readonly refunds: Refunds
  readonly usage: Usage
  readonly events: Events
}

export function createRoutes(resources: Resources, nowMs: () => number): readonly Route[] {
  const { payments, sessions, subscriptions, catalog, customers, portal, refunds, usage, events } = resources
  const products = new Products(payments, catalog)
  const routes: Route[] = [
    {
      kind: 'create',
      resource: 'payment_intent',
      method: 'POST',
      path: /^\/v1\/payment_intents$/,
      names: splitNames(
        SHARED,
        DESCRIBING,
        CONFIRMING,
        'automatic_payment_methods capture_method confirm confirmation_method on_behalf_of',
      ),
      run: (params, caller) => payments.create(params, caller),
    },
    {
      kind: 'list',
      resource: 'payment_intent',
      method: 'GET',
      path: /^\/v1\/payment_intents$/,
      names: splitNames(PAGING, 'customer customer_account'),
      run: (params, caller) => payments.list(params, caller),
    },
    {
      kind: 'search',
      resource: 'payment_intent',
      method: 'GET',
      path: /^\/v1\/payment_intents\/search$/,
      names: splitNames('expand limit page query'),
      run: (params, caller) => payments.search(params, caller),
    },
    {
      kind: 'retrieve',
      resource: 'payment_intent',
      method: 'GET',
      path: /^\/v1\/payment_intents\/(\w+)$/,
      names: splitNames('expand client_secret'),
      run: (_params, { account }, id) => payments.find(id, account),
    },
    {
      kind: 'update',
      resource: 'payment_intent',
      method: 'POST',
      path: /^\/v1\/payment_intents\/(\w+)$/,
      names: splitNames(SHARED, DESCRIBING, 'capture_method'),
      getLockId: lockById,
      run: (params, caller, id) => payments.update(id, params, caller),
    },
    {
      kind: 'confirm',
      resource: 'payment_intent',
      method: 'POST',
      path: /^\/v1\/payment_intents\/(\w+)\/confirm$/,
      names: splitNames(SHARED, CONFIRMING, 'amount_to_confirm capture_method client_secret'),
      getLockId: lockById,
      run: (params, caller, id) => payments.confirm(id, params, caller),
    },
    {
      kind: 'cancel',
      resource: 'payment_intent',
      method: 'POST',
      path: /^\/v1\/payment_intents\/(\w+)\/cancel$/,
      names: splitNames('cancellation_reason expand'),
      getLockId: lockById,
      run: (params, caller, id) =>
        payments.cancel(id, readChoice(params, 'cancellation_reason', REASONS) ?? null, caller),
    },
    {
      kind: 'capture',
      resource: 'payment_intent',
      method: 'POST',
      path: /^\/v1\/payment_intents\/(\w+)\/capture$/,
      names: splitNames('amount_to_capture application_fee_amount expand final_capture metadata statement_descriptor'),
      getLockId: lockById,
      run: (params, caller, id) => payments.capture(id, params, caller),
    },
    {
      kind: 'create-session',
      resource: 'checkout_session',
      method: 'POST',
      path: /^\/v1\/checkout\/sessions$/,
      names: splitNames(SESSION),
      run: (params, caller) => sessions.create(params, caller),
    },
    {
      kind: 'list-sessions',
      resource: 'checkout_session',
      method: 'GET',
      path: /^\/v1\/checkout\/sessions$/,
      names: splitNames(PAGING, 'customer payment_intent status subscription'),
      run: (params, caller) => sessions.list(params, caller),
    },
    {
      kind: 'retrieve-session',
      resource: 'checkout_session',
      method: 'GET',
      path: /^\/v1\/checkout\/sessions\/(\w+)$/,
      names: splitNames('expand'),
      run: (_params, caller, id) => sessions.retrieve(id, caller),
    },
    {
      kind: 'list-line-items',
      resource: 'checkout_session',
      method: 'GET',
      path: /^\/v1\/checkout\/sessions\/(\w+)\/line_items$/,
      names: splitNames(CURSORS),
      run: (params, { account }, id) => sessions.listLineItems(id, params, account),
    },
    {
      kind: 'expire-session',
      resource: 'checkout_session',
      method: 'POST',
      path: /^\/v1\/checkout\/sessions\/(\w+)\/expire$/,
      names: splitNames('expand'),
      getLockId: lockById,
      run: (_params, caller, id) => sessions.expire(id, caller),
    },
    {
      kind: 'create-price',
      resource: 'plan',
      method: 'POST',
      path: /^\/v1\/prices$/,
      names: splitNames('billing_scheme currency expand product product_data recurring tiers tiers_mode unit_amount'),
      run: (params) => products.createPrice(params),
    },
    {
      kind: 'retrieve-price',
      resource: 'plan',
      method: 'GET',
      path: /^\/v1\/prices\/(\w+)$/,
      names: splitNames('expand'),
      run: (_params, _caller, id) => products.findPrice(id),
    },
    {
      kind: 'list-prices',
      resource: 'plan',
      method: 'GET',
      path: /^\/v1\/prices$/,
      names: splitNames(CURSORS, 'active currency product recurring type'),
      run: (params) => products.listPrices(params),
    },
    {
      kind: 'retrieve-product',
      resource: 'product',
      method: 'GET',
      path: /^\/v1\/products\/(\w+)$/,
      names: splitNames('expand'),
      run: (_params, _caller, id) => products.find(id),
    },
    {
      kind: 'list-products',
      resource: 'product',
      method: 'GET',
      path: /^\/v1\/products$/,
      names: splitNames(CURSORS, 'active ids'),
      run: (params) => products.list(params),
    },
    {
      kind: 'create-subscription',
      resource: 'subscription',
      method: 'POST',
      path: /^\/v1\/subscriptions$/,
      names: splitNames('customer expand items metadata trial_period_days'),
      run: (params, caller) => {
        const cart = readCart({ line_items: readObject(params, 'items') }, catalog, 1)
        return subscriptions.create(params, cart, caller)
      },
    },
    {
      kind: 'list-subscriptions',
      resource: 'subscription',
      method: 'GET',
      path: /^\/v1\/subscriptions$/,
      names: splitNames(PAGING, 'customer status'),
      run: (params, caller) => subscriptions.list(params, caller),
    },
    {
      kind: 'search-subscriptions',
      resource: 'subscription',
      method: 'GET',
      path: /^\/v1\/subscriptions\/search$/,
      names: splitNames('expand limit page query'),
      run: (params, caller) => subscriptions.search(params, caller),
    },
    {
      kind: 'retrieve-subscription',
      resource: 'subscription',
      method: 'GET',
      path: /^\/v1\/subscriptions\/(\w+)$/,
      names: splitNames('expand'),
      run: (_params, { account }, id) => subscriptions.find(id, account),
    },
    {
      kind: 'update-subscription',
      resource: 'subscription',
      method: 'POST',
      path: /^\/v1\/subscriptions\/(\w+)$/,
      names: splitNames(
        'add_invoice_items billing_cycle_anchor cancel_at cancel_at_period_end default_payment_method discounts expand',
        'items metadata proration_behavior proration_date trial_end',
      ),
      getLockId: lockById,
      run: (params, caller, id) => subscriptions.change(id, params, caller),
    },
    {
      kind: 'list-subscription-items',
      resource: 'subscription',
      method: 'GET',
      path: /^\/v1\/subscription_items$/,
      names: splitNames(CURSORS, 'subscription'),
      run: (params, caller) => subscriptions.listItems(params, caller),
    },
    {
      kind: 'cancel-subscription',
      resource: 'subscription',
      method: 'DELETE',
      path: /^\/v1\/subscriptions\/(\w+)$/,
      names: splitNames('cancellation_details expand invoice_now prorate'),
      run: (_params, caller, id) => subscriptions.cancel(id, caller),
    },
    {
      kind: 'list-invoices',
      resource: 'invoice',
      method: 'GET',
      path: /^\/v1\/invoices$/,
      names: splitNames(PAGING, 'customer status subscription'),
      run: (params, caller) => subscriptions.listInvoices(params, caller),
    },
    {
      kind: 'retrieve-invoice',
      resource: 'invoice',
      method: 'GET',
      path: /^\/v1\/invoices\/(\w+)$/,
      names: splitNames('expand'),
      run: (_params, { account }, id) => subscriptions.findInvoice(id, account),
    },
    {
      kind: 'list-invoice-lines',
      resource: 'invoice',
      method: 'GET',
      path: /^\/v1\/invoices\/(\w+)\/lines$/,
      names: splitNames(CURSORS),
      run: (params, caller, id) => subscriptions.listLines(id, params, caller),
    },
    {
      kind: 'list-invoice-payments',
      resource: 'invoice',
      method: 'GET',
      path: /^\/v1\/invoice_payments$/,
      names: splitNames(PAGING, 'invoice payment status'),
      run: (params, caller) => subscriptions.listInvoicePayments(params, caller),
    },
    {
      kind: 'create-customer',
      resource: 'customer',
      method: 'POST',
      path: /^\/v1\/customers$/,
      names: splitNames('address description email expand metadata name phone preferred_locales shipping'),
      run: (params, caller) => customers.create(params, caller),
    },
    {
      kind: 'list-customers',
      resource: 'customer',
      method: 'GET',
      path: /^\/v1\/customers$/,
      names: splitNames(PAGING, 'email'),
      run: (params, caller) => customers.list(params, caller),
    },
    {
      kind: 'search-customers',
      resource: 'customer',
      method: 'GET',
      path: /^\/v1\/customers\/search$/,
      names: splitNames('expand limit page query'),
      run: (params, caller) => customers.search(params, caller),
    },
    {
      kind: 'retrieve-customer',
      resource: 'customer',
      method: 'GET',
      path: /^\/v1\/customers\/(\w+)$/,
      names: splitNames('expand'),
      run: (_params, { account }, id) =>
        customers.find(id, account, [...sessions.listAll(account), ...subscriptions.listAll(account)]),
    },
    {
      kind: 'create-portal-session',
      resource: 'customer_portal',
      method: 'POST',
      path: /^\/v1\/billing_portal\/sessions$/,
      names: splitNames('configuration customer expand flow_data locale on_behalf_of return_url'),
      run: (params, caller) => portal.createSession(params, caller),
    },
    {
      kind: 'attach',
      resource: 'payment_method',
      method: 'POST',
      path: /^\/v1\/payment_methods\/(\w+)\/attach$/,
      names: splitNames('customer expand'),
      run: (params, _caller, id) => payments.describeMethod(payments.saveCard(id, requireString(params, 'customer'))),
    },
    {
      kind: 'detach',
      resource: 'payment_method',
      method: 'POST',
      path: /^\/v1\/payment_methods\/(\w+)\/detach$/,
      names: splitNames('expand'),
      run: (_params, _caller, id) => {
        payments.detachCard(id)
        return payments.describeMethod(id)
      },
    },
    {
      kind: 'refund',
      resource: 'charge',
      method: 'POST',
      path: /^\/v1\/refunds$/,
      names: splitNames(
        'amount charge expand instructions_email metadata payment_intent reason refund_application_fee reverse_transfer',
      ),
      getLockId: (params) => readString(params, 'payment_intent') ?? readString(params, 'charge') ?? '',
      run: (params, caller) => refunds.create(params, caller),
    },
    {
      kind: 'list-refunds',
      resource: 'charge',
      method: 'GET',
      path: /^\/v1\/refunds$/,
      names: splitNames(PAGING, 'charge payment_intent'),
      run: (params, caller) => refunds.list('refunds', params, caller),
    },
    {
      kind: 'retrieve-refund',
      resource: 'charge',
      method: 'GET',
      path: /^\/v1\/refunds\/(\w+)$/,
      names: splitNames('expand'),
      run: (_params, { account }, id) => refunds.find(refunds.refunds, id, account),
    },
    {
      kind: 'list-disputes',
      resource: 'dispute',
      method: 'GET',
      path: /^\/v1\/disputes$/,
      names: splitNames(PAGING, 'charge payment_intent'),
      run: (params, caller) => refunds.list('disputes', params, caller),
    },
    {
      kind: 'retrieve-dispute',
      resource: 'dispute',
      method: 'GET',
      path: /^\/v1\/disputes\/(\w+)$/,
      names: splitNames('expand'),
      run: (_params, { account }, id) => refunds.find(refunds.disputes, id, account),
    },
    {
      kind: 'events',
      resource: 'event',
      method: 'GET',
      path: /^\/v1\/events$/,
      names: splitNames(PAGING, 'type types'),
      run: (params, caller) => events.list(params, caller, nowMs()),
    },
    {
      kind: 'token',
      resource: 'confirmation_token',
      method: 'POST',
      path: /^\/v1\/test_helpers\/confirmation_tokens$/,
      names: splitNames(
        'expand payment_method payment_method_data payment_method_options return_url setup_future_usage shipping',
      ),
      run: (params) =>
        withRequiredFields({
          id: payments.makeTestToken(params),
          object: 'confirmation_token',
          created: payments.nowS(),
        } as const),
    },
    {
      kind: 'usage',
      resource: 'billing_meter_event',
      method: 'POST',
      path: /^\/v1\/billing\/meter_events$/,
      names: splitNames('event_name expand identifier payload timestamp'),
      getLockId: (params) => JSON.stringify([params['event_name'], readMap(params, 'payload')['stripe_customer_id']]),
      run: (params, { account }) => usage.record(params, account, nowMs()),
    },
  ]

  /** Replaces the IDs along a path with their objects: https://docs.stripe.com/expand */
  const expand = (value: unknown, path: readonly string[], account: string): unknown => {
    if (Array.isArray(value)) return value.map((item) => expand(item, path, account))
    const [name, ...rest] = path
    if (name === undefined || typeof value !== 'object' || value === null) return value

    const fields: Readonly<Record<string, unknown>> = { ...value }
    let field = fields[name]
    if (name === 'payments' && fields['object'] === 'invoice') {
      field ??= subscriptions.listInvoicePayments({ invoice: String(fields['id']) }, { account })
    } else if (name === 'line_items' && fields['object'] === 'checkout.session') {
      field ??= sessions.listLineItems(String(fields['id']), {}, account)
    } else if (name === 'tiers' && fields['object'] === 'price') {
      field = products.listTiers(String(fields['id']))
    } else if (typeof field === 'string') {
      if (name === 'payment_intent') field = payments.find(field)
      else if (name === 'default_price') field = products.findPrice(field)
      else if (name === 'product') field = products.tryFind(field) ?? field
      else if (name === 'subscription') field = subscriptions.find(field)
      else if (name === 'invoice' || name === 'latest_invoice') field = subscriptions.findInvoice(field)
    }

    return field === undefined ? value : { ...fields, [name]: expand(field, rest, account) }
  }

  return routes.map((route) => ({
    ...route,
    run(params, caller, id) {
      const paths = Object.values(readMap(params, 'expand')).map((path) => path.split('.'))
      if (paths.some((path) => path.length > MAX_EXPAND_DEPTH)) {
        throw malformed(`You cannot expand more than ${MAX_EXPAND_DEPTH} levels of a property.`, { param: 'expand' })
      }

      const result = route.run(params, caller, id)
      return paths.reduce<unknown>((value, path) => expand(value, path, caller.account), result) as object
    },
  }))
}

/** Finds the route for a request, and the object id in its path. */
export function findRoute(routes: readonly Route[], method: string, path: string): [Route, string] | undefined {
  for (const route of routes) {
    const match = route.method === method ? route.path.exec(path) : null
    if (match) return [route, match[1] ?? '']
  }
  return undefined
}
