import { mustBe } from '../errors.ts'
import { encodeJson } from '../model/operation.ts'
import type { Dialect } from './dialect.ts'
import { readJsonBody } from './json-body.ts'
import { classify, createLookUp, DEFAULT_DIALECT } from './standard.ts'

/**
 * The backend never forgets an operation ID. This value only limits how long the browser retries a payment
 * automatically: one hour, after the safety margin is subtracted. After that it only fetches the status, so that a
 * customer is not charged on the next visit for a button pressed last week.
 */
const KEY_RETENTION_MS = 2 * 3_600_000

/** Browsers and proxies rewrite such IDs in a path, even if they are percent-encoded. They leave a query alone. */
const UNSAFE_IN_PATH = /(?:^|\/)\.{0,2}(?:\/|$)|[\\%?#]/
const QUERY_PATH = 'charges/-?id='

/** The path at which the backend reports the state of an order. */
export function toStatusPath(operationId: string): string {
  return (UNSAFE_IN_PATH.test(operationId) ? QUERY_PATH : 'charges/') + encodeURIComponent(operationId)
}

/**
 * The dialect for a browser whose backend runs `stripePayments` of `billonce/stripe`. That backend deduplicates by
 * operation ID, so a charge needs no `revision`: after a decline, call it again with any card.
 *
 * @example
 * const billing = createBillingClient({ baseUrl: `${location.origin}/billing`, scope: 'guest', dialect: backend() })
 */
export function backend(): Dialect {
  const lookUp = createLookUp({ path: () => 'charges', misses: 1, delayMs: 0 }, {})
  return {
    ...createBackendDialect(),
    lookUp: {
      ...lookUp,
      path: ({ operationId }) => toStatusPath(operationId),
      read(reply, asked) {
        const { key, operationId } = asked
        if (reply.status !== 200 || operationId === undefined) return lookUp.read(reply, asked)
        const { id, payment, try: echoedTry } = readJsonBody(reply) ?? {}
        // `stripePayments` sends `payment` for a paid order, and `try` for an unpaid one. Other backends use their own
        // IDs.
        const isOurs = echoedTry === undefined ? !payment || id === operationId : echoedTry === key
        if (isOurs) return lookUp.read(reply, asked)
        // The response is about another order, or it is a stale "not paid" from a cache. Retry with a URL that is
        // unique to this key.
        const askAt = `${QUERY_PATH}${encodeURIComponent(operationId)}&try=${encodeURIComponent(key)}`
        return { found: 'unclear', askAt }
      },
    },
  }
}

/** `backend()` without its look-up. The payment store asks the backend itself, and need not bundle that code. */
export function createBackendDialect(): Dialect {
  return {
    ...DEFAULT_DIALECT,
    name: 'backend',
    checkedOn: '2026-12-17',
    takesByName: true,
    statuses: {},
    keyRetentionMs: () => KEY_RETENTION_MS,
    // Do not compare the receipt with the request: the backend sets the price, and a paid order stays paid.
    repeats: () => [],
    classify(reply, asked) {
      // The backend checks the order before it responds with 402 or 422, so that covers every earlier attempt.
      const verdict = classify(reply, asked, [402, 422], false, asked.statuses ?? {})
      return verdict.kind === 'refused'
        ? { kind: 'refused', rejection: { ...verdict.rejection, ofOneTry: true } }
        : verdict
    },
    encode({ kind }, fields, operationId) {
      mustBe(kind === 'charge', 'kind', `charge: backend() takes no ${kind}. Use another client for it`)
      return { ...encodeJson({ ...fields, operationId }), path: 'charges' }
    },
  }
}
