/**
 * Finds out whether a payment was refunded in full before the shop has heard of it, where the response that says "paid"
 * cannot show that. Such an order must not ship. If the extra request fails, the payment counts as paid, because a refund
 * is rare, and an outage must not stop the other orders.
 */
import { raceDeadline } from '../../../core/async.ts'
import type { ApiResponse, ApiResult } from '../../../core/billing-api/dialects/api-description.ts'
import type { Dialect, ExtraRequests } from '../../../core/billing-api/dialect.ts'
import { encodeSegment } from '../../../core/model/operation/path-template.ts'
import type { AttemptResponse, HttpResponse } from '../../../core/model/response/response.ts'
import { parseReceived } from '../../../core/util/parse-json.ts'
import { warnOnce } from '../../../core/util/warn-once.ts'

/** Razorpay counts a webhook that takes over five seconds as failed. */
const MAX_WAIT_MS = 2000

/** A request that shows the refunds of a payment. */
export interface RefundRoute {
  /** With `{id}` for the receipt's ID. */
  readonly path: string
  /** Reads the body of a 200. It may throw for one that it does not know. */
  readonly isRefunded: (json: ApiResponse['json']) => boolean
}

/** For a provider whose status stays "paid" after a refund. A refunded payment gets the amount 0, as in `toPayment`. */
export function withRefundCheck(dialect: Dialect, route: RefundRoute): Dialect {
  const beginRefundCheck: Dialect['beginRefundCheck'] = (entry, requests, timing) => {
    const id = entry.state === 'accepted' ? entry.receipt.id : undefined
    const early = timing === 'concurrent' && id !== undefined ? requests.get(toPath(route.path, id)) : undefined

    return async (finding) => {
      if (finding.found !== 'applied' || timing === 'skip') return finding

      const refunded = await fetchIfRefunded(route, finding.receipt.id, requests, early)
      return refunded ? { ...finding, receipt: { ...finding.receipt, amount: 0 } } : finding
    }
  }
  return Object.assign(dialect, { beginRefundCheck })
}

/**
 * For a provider that responds to a resend with a copy of its first response. After an outage, that copy can say "paid"
 * for a payment that support has refunded since.
 */
export function withReplayCheck(
  dialect: Dialect,
  statusPath: string,
  read: (response: ApiResponse) => ApiResult | undefined,
): Dialect {
  const route: RefundRoute = {
    path: statusPath,
    isRefunded(json) {
      const result = read({ status: 200, json })
      return result?.status === 'succeeded' && result.amount === 0
    },
  }

  const findPaidId = ({ status, body }: HttpResponse): string | undefined => {
    try {
      const result = status < 300 ? read({ status, json: parseReceived(body) }) : undefined
      return result?.status === 'succeeded' && typeof result.id === 'string' ? result.id : undefined
    } catch {
      // The body is no payment, which `classify` reports.
      return undefined
    }
  }

  const refreshReplay: Dialect['refreshReplay'] = async (replay, requests) => {
    const id = findPaidId(replay)
    const refunded = id === undefined ? undefined : await fetchIfRefunded(route, id, requests)
    return refunded ? { ...replay, body: refunded.body } : replay
  }
  return Object.assign(dialect, { refreshReplay })
}

/**
 * Returns the provider's response if it shows a full refund. Never rejects.
 *
 * @param early the request, if it was already sent
 */
export async function fetchIfRefunded(
  route: RefundRoute,
  id: string,
  { clock, get }: ExtraRequests,
  early?: Promise<AttemptResponse | 'not-sent'>,
): Promise<HttpResponse | undefined> {
  try {
    const response = await raceDeadline(clock, early ?? get(toPath(route.path, id)), clock.monotonicMs() + MAX_WAIT_MS)
    if (response && response !== 'not-sent' && response.kind === 'http' && response.status === 200)
      return route.isRefunded(parseReceived(response.body)) ? response : undefined
  } catch {
    // An unknown body is one more way for the request to fail.
  }

  warnOnce(`GET ${route.path} failed, so a payment counts as paid without a check for an earlier refund.`)
  return undefined
}

function toPath(template: string, id: string): string {
  return template.slice(1).replace('{id}', encodeSegment(id, 'id'))
}
