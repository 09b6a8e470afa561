/** Stripe meter events. Identifiers are deduplicated for 24 hours. */
import { readInteger, readMap, readString, requireString, type Params } from '../form.ts'
import { invalid } from '../errors.ts'

/** Usage that was counted. */
export interface MeterEvent {
  readonly identifier: string
  readonly eventName: string
  readonly customer: string
  readonly value: number
  readonly account: string
  /** The time of the usage, as the caller reports it, in Unix seconds. */
  readonly timestamp: number
}

const DAY_MS = 24 * 60 * 60 * 1000

export class Usage {
  private readonly onCounted: (event: MeterEvent) => void
  /** The time at which each identifier arrived, in milliseconds since the Unix epoch. */
  private readonly seenAtMs = new Map<string, number>()

  constructor(onCounted: (event: MeterEvent) => void) {
    this.onCounted = onCounted
  }

  /**
   * Records one event. If the customer is missing or the value is not a number of up to 15 digits, the response is
   * still 200 but nothing is counted. The real Stripe also detects these errors only asynchronously.
   *
   * @see https://docs.stripe.com/billing/subscriptions/usage-based/recording-usage-api
   * @throws {ApiError} 400 if the identifier was used in the last 24 hours, or the time is too old or in the future
   */
  record(params: Params, account: string, nowMs: number): Record<string, unknown> {
    const eventName = requireString(params, 'event_name')
    const identifier = readString(params, 'identifier') ?? `auto_${this.seenAtMs.size + 1}`
    if (eventName.length > 100) throw invalid('Invalid string: at most 100 characters', { param: 'event_name' })
    if (identifier.length > 100) throw invalid('Invalid string: at most 100 characters', { param: 'identifier' })
    const payload = readMap(params, 'payload')
    if (Object.keys(payload).length === 0) requireString(params, 'payload')

    const nowS = Math.floor(nowMs / 1000)
    const timestamp = readInteger(params, 'timestamp') ?? nowS
    if (timestamp < nowS - 35 * 86_400 || timestamp > nowS + 300) {
      throw invalid('The timestamp must be within the past 35 days or up to 5 minutes in the future.', {
        param: 'timestamp',
      })
    }

    const slot = JSON.stringify([account, identifier])
    const seenAtMs = this.seenAtMs.get(slot)
    if (seenAtMs !== undefined && nowMs - seenAtMs < DAY_MS) {
      throw invalid(`An event already exists with identifier ${identifier}.`)
    }
    this.seenAtMs.set(slot, nowMs)

    const { stripe_customer_id: customer = '', value = '' } = payload
    const digits = /^-?(\d+)(?:\.(\d+))?$/.exec(value)
    const isCounted = digits !== null && `${digits[1]}${digits[2] ?? ''}`.replace(/^0+/, '').length <= 15
    if (customer !== '' && isCounted) {
      this.onCounted({ identifier, eventName, customer, value: Number(value), account, timestamp })
    }

    const event = { object: 'billing.meter_event', created: nowS, event_name: eventName, identifier }
    return { ...event, livemode: false, payload, timestamp }
  }
}
