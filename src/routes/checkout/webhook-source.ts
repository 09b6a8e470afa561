/** What a built-in dialect knows about its provider's webhook, and how an event is read with that. */
import { mustBe } from '../../core/errors.ts'
import { findField, isJsonObject } from '../../core/util/json.ts'
import type { JsonValue } from '../../core/util/json.ts'
import { parseId, parseReceived } from '../../core/util/parse-json.ts'
import type { ApiResponse, ApiResult } from '../../core/billing-api/dialects/api-description.ts'
import type { Dialect } from '../../core/billing-api/dialect.ts'
import { readBody } from '../http.ts'
import type { RefundRoute } from './dialects/refunds.ts'

/** Fields are paths with dots, such as `data.id`. */
export interface WebhookSource {
  readonly event: {
    /** The field and value that mark a captured payment. Without it, the provider sends an event for every status. */
    readonly when?: readonly [field: string, value: string]
    readonly idField: string
    /** Without it, the order's ID may be in the URL, as `?order=`. */
    readonly orderField?: string
  }
  /** How to fetch a payment that the journal does not know. */
  readonly payment: {
    readonly statusPath: string
    readonly read: (response: ApiResponse) => ApiResult | undefined
    readonly orderField: string
    readonly notFoundStatuses: readonly number[]
    /** Only if the status does not show a refund. */
    readonly refunds?: RefundRoute
  }
  /** Payments without an order's ID are not a checkout's, and are ignored. */
  readonly needsOrder?: true
}

/** Where an event says to look. Anyone may have sent it, so nothing else is taken from it. */
export interface PaymentRef {
  readonly id: string
  readonly orderId: string | undefined
}

/** A property, so that a wrapper that spreads the dialect keeps it. The name is no proof: a user's dialect can have it too. */
const SOURCE: unique symbol = Symbol.for('billonce.webhook')

/** The ID goes into the path of a request that has the shop's credentials, and into logs. */
const PAYMENT_ID = /^\w[\w.=-]{0,199}$/

const BODY_ADVICE = ' Pass the request before anything reads it, or pass request.clone().'

export function withWebhook(dialect: Dialect, source: WebhookSource): Dialect {
  return Object.assign(dialect, { [SOURCE]: source })
}

/** @throws {InvalidInputError} the dialect is not built in */
export function getWebhookSource(dialect: Dialect & { readonly [SOURCE]?: WebhookSource }): WebhookSource {
  const source = dialect[SOURCE]
  mustBe(source, 'dialect', 'one of billonce/checkout. With your own, call routes.refresh(orderId) from your webhook')
  return source
}

/**
 * @param parsed what a parser such as `express.json()` has made of the body, if it has run
 * @returns `undefined` for any other event, and for a malformed one
 * @throws {HttpError} the body is too long, or was already read
 */
export async function readEvent(
  source: WebhookSource,
  request: Request,
  parsed: unknown,
): Promise<PaymentRef | undefined> {
  const { when, idField, orderField } = source.event
  const body = await readJsonOrForm(request, parsed)
  if (when && findField(body, when[0]) !== when[1]) return undefined
  const id = parseId(findField(body, idField))
  const orderId = parseId(orderField ? findField(body, orderField) : new URL(request.url).searchParams.get('order'))
  return id && PAYMENT_ID.test(id) && (orderId || !source.needsOrder) ? { id, orderId } : undefined
}

async function readJsonOrForm(request: Request, parsed: unknown): Promise<JsonValue> {
  // A parser of Express 4 leaves `{}` for a body that it has skipped, and that other middleware may have consumed.
  const isSkipped =
    isJsonObject(parsed) && Object.keys(parsed).length === 0 && Number(request.headers.get('content-length')) > 2
  if (request.bodyUsed && parsed !== undefined && !isSkipped) return parsed as JsonValue
  const text = new TextDecoder().decode(await readBody(request, BODY_ADVICE))
  return parseReceived(text) ?? { id: new URLSearchParams(text).get('id') }
}
