/** A fake of each provider: where it reads the key, how long it remembers it, and the format of its responses. */
import type { Delivery, IncomingRequest } from '../../../src/testing/wire.ts'
import type { SdkName } from './sdks.ts'

type AttemptResponse = readonly [status: number, body: object, headers?: Record<string, string>]

interface Facts {
  /** Omitted if the key is in the body. */
  readonly header?: string
  readonly hours: number
  readonly replayed?: string
  readonly made: (id: string) => object
  readonly refusal: readonly [number, object]
  /** The response while a request with the same key is running. */
  readonly busy?: AttemptResponse
}

const header = 'idempotency-key'
const replayed = 'idempotent-replayed'
/** The fake rejects this amount without caching the rejection. */
export const TOO_MUCH = 99_999

export const facts: Record<SdkName, Facts> = {
  stripe: {
    header,
    hours: 24,
    replayed,
    made: (id) => ({ id }),
    refusal: [400, { error: { type: 'invalid_request_error', message: 'too much' } }],
  },
  square: {
    hours: 24,
    made: (id) => ({ refund: { id, amount_money: { amount: 500, currency: 'USD' } } }),
    refusal: [400, { errors: [{ category: 'REFUND_ERROR', code: 'REFUND_AMOUNT_INVALID', detail: 'too much' }] }],
  },
  orb: { header, hours: 48, replayed, made: (id) => ({ id }), refusal: [400, { status: 400, detail: 'too much' }] },
  dodo: {
    header,
    hours: 24,
    made: (id) => ({ payment_id: 'p_1', refund_id: id }),
    refusal: [422, { code: 'INVALID', message: 'too much' }],
  },
  adyen: {
    header,
    hours: 168,
    made: (id) => ({ id, pspReference: id, status: 'received' }),
    refusal: [422, { status: 422, errorCode: '137', message: 'too much' }],
    busy: [422, { status: 422, errorCode: '704' }],
  },
  paypal: {
    header: 'paypal-request-id',
    hours: 6,
    made: (id) => ({ id }),
    refusal: [422, { name: 'UNPROCESSABLE_ENTITY', message: 'too much', debug_id: '1' }],
  },
  chargebee: {
    header: 'chargebee-idempotency-key',
    hours: 0.5,
    replayed: 'chargebee-idempotency-replayed',
    made: (id) => ({ transaction: { id } }),
    refusal: [400, { api_error_code: 'param_wrong_value', message: 'too much' }],
    // Only `Retry-After` marks this 409 as "in progress" (https://apidocs.chargebee.com/docs/api/idempotency).
    busy: [409, { api_error_code: 'invalid_state_for_request', message: 'Try later.' }, { 'retry-after': '1' }],
  },
}

export class FakeProvider {
  /** The body of each write that took effect. */
  readonly effects: string[] = []
  /** Runs after a write has taken effect, while its key is still locked. */
  after: () => 'lose' | 'fail' | void | Promise<void> = () => {}
  onBusy = (): void => {}
  readonly #facts: Facts
  readonly #saved = new Map<string, { untilMs: number; reply?: readonly [number, object] }>()

  constructor(name: SdkName) {
    this.#facts = facts[name]
  }

  handle = async ({ method, url, headers, body }: IncomingRequest): Promise<Delivery> => {
    const { made, refusal, busy = [409, { message: 'in use' }], ...of } = this.#facts
    if (url.endsWith('oauth2/token'))
      return reply([200, { access_token: 'sk_test_1', token_type: 'Bearer', expires_in: 3600 }])
    const login = headers.get('x-api-key') ?? headers.get('authorization')?.split(' ')[1]
    if (login !== 'sk_test_1' && login !== btoa('sk_test_1:')) return reply([401, {}])
    if (method === 'GET') return reply([200, made(/re_\d+/.exec(url)?.[0] ?? '')])
    const key =
      (of.header ? headers.get(of.header) : /"idempotency_key":"(.*?)"/.exec(body)?.[1]) ?? crypto.randomUUID()
    const saved = this.#saved.get(key)
    if (saved && Date.now() < saved.untilMs) {
      if (!saved.reply) this.onBusy()
      return saved.reply ? reply(saved.reply, of.replayed) : reply(busy)
    }
    // Match the whole number, because the boundary of a multipart body has random digits.
    if (new RegExp(`\\b${TOO_MUCH}\\b`).test(body)) return reply(refusal)
    const untilMs = Date.now() + of.hours * 3_600_000
    this.#saved.set(key, { untilMs })
    const id = `re_${this.effects.push(body)}`
    const fault = await this.after()
    const result = fault === 'fail' ? ([500, { error: {} }] as const) : ([200, made(id)] as const)
    this.#saved.set(key, { untilMs, reply: result })
    return fault === 'lose' ? { how: 'reset' } : reply(result)
  }
}

function reply([status, json, more]: AttemptResponse, mark?: string): Delivery {
  const headers = { 'content-type': 'application/json', ...more, ...(mark && { [mark]: 'true' }) }
  return { how: 'reply', status, headers, body: JSON.stringify(json) }
}
