/**
 * The list of events.
 *
 * @see https://docs.stripe.com/api/events/list
 */
import { invalid, malformed } from '../errors.ts'
import { readMap, readString, type Params } from '../form.ts'
import { DEFAULT_ACCOUNT, type Caller, type StripeEvent } from './payments.ts'
import { paginate } from '../search.ts'

/** Behavior of `GET /v1/events` that Stripe does not document. */
export interface EventListOptions {
  /**
   * How long an event is missing from the list, in milliseconds. With a function, an event can appear behind newer
   * ones, as at Stripe, or never (`Infinity`). It must always return the same delay for the same event.
   * @default 0
   */
  readonly eventListDelayMs?: number | ((event: StripeEvent) => number)
  /**
   * Whether the list silently omits events about resources that one of the `restrictedKeys` may not read.
   * @default false
   */
  readonly omitsUnreadableEvents?: boolean
}

type Options = EventListOptions & { readonly enforcesLimits?: boolean }

const RETENTION_MS = 30 * 24 * 3_600_000
const MAX_TYPES = 20
/** The objects whose permission has another name. */
const RESOURCES: Readonly<Record<string, string>> = {
  'checkout.session': 'checkout_session',
  invoice_payment: 'invoice',
  refund: 'charge',
}

export class Events {
  /** Oldest first. */
  readonly all: StripeEvent[] = []
  private readonly options: Options

  constructor(options: Options) {
    this.options = options
  }

  list(params: Params, caller: Caller, nowMs: number): object {
    const { enforcesLimits, eventListDelayMs: delay = 0, omitsUnreadableEvents } = this.options
    const retained = this.all.filter(
      ({ account = DEFAULT_ACCOUNT, created }) => account === caller.account && created * 1000 > nowMs - RETENTION_MS,
    )
    if (enforcesLimits) checkLimits(params, retained)
    const types = 'types' in params ? Object.values(readMap(params, 'types')) : [readString(params, 'type') ?? '*']
    const hasWildcards = !enforcesLimits || !('types' in params)
    const prefixes = types.filter((type) => hasWildcards && type.endsWith('*')).map((type) => type.slice(0, -1))
    const matching = retained.filter((event) => {
      if (!types.includes(event.type) && !prefixes.some((prefix) => event.type.startsWith(prefix))) return false
      if (omitsUnreadableEvents && !canRead(caller, event)) return false
      const delayMs = typeof delay === 'number' ? delay : delay(event)
      return delayMs === 0 || event.created * 1000 + delayMs <= nowMs
    })
    return paginate('/v1/events', matching.reverse(), params)
  }
}

function checkLimits(params: Params, retained: readonly StripeEvent[]): void {
  if (Object.keys(readMap(params, 'types')).length > MAX_TYPES) {
    throw malformed(`You can list up to ${MAX_TYPES} types of events.`, { param: 'types' })
  }
  if ('type' in params && 'types' in params) {
    const message = 'You may only specify one of these parameters: type, types.'
    throw malformed(message, { code: 'parameters_exclusive', param: 'type' })
  }
  for (const param of ['ending_before', 'starting_after']) {
    const cursor = readString(params, param)
    if (cursor !== undefined && !retained.some(({ id }) => id === cursor)) {
      throw invalid(`No such event: '${cursor}'. Events are kept for 30 days.`, { code: 'resource_missing', param })
    }
  }
}

function canRead({ permissions }: Caller, { data }: StripeEvent): boolean {
  const object = String(data.object['object'])
  const resource = RESOURCES[object] ?? object
  return !permissions || permissions.includes(`${resource}_read`) || permissions.includes(`${resource}_write`)
}
