/**
 * What a response means, independent of the provider. A dialect turns a response into a classification, and transitions.ts
 * applies the classification to the entry.
 */
import type { LostResponse } from './response.ts'
import type { JsonObject, JsonValue } from '../../util/json.ts'

/**
 * The server's confirmation of a write. `reply` is the whole response body, with strings in place of numbers that
 * JavaScript would round. The journal does not store secrets such as a `client_secret`, so only the call that received
 * the response gets them.
 */
export interface Receipt {
  /** The server's ID of the created object, or the idempotency key if it returned none. */
  readonly id: string
  /** The server's own status, such as `succeeded`, `requires_action` or `processing`. */
  readonly status?: string
  /** The whole response body. */
  readonly reply: JsonObject
  /**
   * @internal The `read` of an `apiDialect` made this receipt. Its own fields are compared with the request instead of
   * `reply`, whose `amount` may be in another unit, or be the balance.
   */
  readonly isDescribed?: true
}

/** A final rejection. billonce does not resend the write by itself. */
export interface Rejection {
  /**
   * - `declined`: the server processed the request and said no, for example to a card.
   * - `invalid`: the server responded with an error, such as a 400. A charge with an unexplained error is `unknown`
   *   instead, because a server can also send that error after it has charged the card.
   * - `not-applied`: evidence showed later that the write had no effect.
   */
  readonly kind: 'declined' | 'invalid' | 'not-applied'
  /** The server's error code, such as `card_declined`. Expect codes that you do not know. */
  readonly code?: string
  /** The server's error message. It may contain personal data, so it is stored in the journal but never logged. */
  readonly message?: string
  /** The HTTP status of the response, such as 402, or 0 if the rejection comes from evidence without a response. */
  readonly status: number
  /**
   * Whether the rejection is the server's result for the idempotency key, so that it applies to every attempt with that
   * key. `false` if it may come from a gateway or validator that runs before the idempotency check. Those can reject a
   * retry although an earlier attempt succeeded.
   */
  readonly behindKey: boolean
  /**
   * The server deduplicates by operation ID, and rejected only this payment attempt, such as one card. An earlier or
   * later attempt to pay may still succeed, which does not count as a contradiction.
   */
  readonly ofOneTry?: true
  /** @internal The `read` of an `apiDialect` has blamed the shop's request or account, and not the card. */
  readonly isShopFault?: true
  /** @internal That `read` has recognized this 404, for example as an unknown customer, so the URL is right. */
  readonly isKnown404?: true
  /**
   * @internal The provider's ID of a payment session that the checkout has closed unpaid, but that the customer can
   * still pay. Pruning keeps it.
   */
  readonly formId?: string
  /** The whole response body. */
  readonly reply?: JsonObject
}

/** What an accepted write waits for: the customer, as with 3-D Secure, or the server. */
export type Progress = 'requires_action' | 'processing'

/** Why the server did not process an attempt at all. */
export type NotAccepted = 'unauthorized' | 'rate-limited' | 'too-early' | 'misrouted'

/** What one response means for the operation. */
export type Classification =
  | {
      readonly kind: 'succeeded'
      readonly receipt: Receipt
      /** @internal An error says that something exists, which counts as this write only if it may have been sent before. */
      readonly isOnlyIfRepeat?: true
    }
  | {
      readonly kind: 'accepted'
      readonly receipt: Receipt
      readonly progress: Progress
      readonly nextAction?: JsonValue
    }
  /**
   * The receipt does not match the request, for example in its amount. This needs manual review. With `why`, the server's
   * 2xx was not understood at all, and `receipt` only holds its body.
   */
  | { readonly kind: 'receipt-differs'; readonly receipt: Receipt; readonly why?: 'not-a-receipt' }
  /** The request may or may not have taken effect. A retry with the same key is safe. */
  | { readonly kind: 'unclear'; readonly why: Unclear; readonly retryAfterMs?: number }
  /**
   * The server is still processing a request with the same key. With `isKeyUsed`, that request may also be long over.
   * With `isUnexplained`, the response is a 409 that neither says "in progress" nor has `Retry-After`.
   */
  | { readonly kind: 'busy'; readonly retryAfterMs?: number; readonly isKeyUsed?: true; readonly isUnexplained?: true }
  /** The server already has the operation, but does not return its amount or result. It has to be looked up. */
  | { readonly kind: 'already-exists' }
  /** The server has seen the key with different parameters, which points to a reused operation ID. */
  | { readonly kind: 'conflict' }
  /** The server stored a failure under the key and replays it, so a retry changes nothing. */
  | { readonly kind: 'recorded-failure' }
  /** The request had no effect, and can be retried later. */
  | { readonly kind: 'not-accepted'; readonly reason: NotAccepted; readonly retryAfterMs?: number }
  | {
      readonly kind: 'refused'
      readonly rejection: Rejection
      /** @internal Only a header has set `behindKey`. Middleware adds it to any error, even one after the effect. */
      readonly isOnlyMarked?: true
      /** @internal Only the dialect's default has set `behindKey`, so it does not explain an earlier attempt. */
      readonly isOnlyAssumed?: true
    }

/**
 * Why a response is unclear. `header-key-spent` means that the server stored a failure under the key in the header.
 * That server also deduplicates by a key in the body (see `Dialect.withKey`), so the retry can safely use a new header
 * key.
 */
export type Unclear =
  | LostResponse['why']
  | 'header-key-spent'
  | 'server-error'
  | 'redirect'
  | 'not-a-receipt'
  | 'unreadable-refusal'
