/** A server that was not written for billonce: its responses have any shape, and it stores only successes under a key. */
import type { ApiDialectOptions } from 'billonce'

export type Canned = readonly [status: number, json?: unknown, headers?: Record<string, string>]

export function toResponse([status, json, headers = {}]: Canned): Response {
  return json === undefined ? new Response(null, { status, headers }) : Response.json(json, { status, headers })
}

export class OwnServer {
  readonly requests: { method: string; url: string; headers: Headers; body: unknown }[] = []
  effects = 0
  /** The response to every new key, which then has no effect. */
  refusal: Canned | undefined
  /** How many of the next responses are lost. */
  losses = 0
  success: Canned
  readonly #place: ApiDialectOptions['key']
  readonly #keys = new Set<unknown>()

  constructor(place: ApiDialectOptions['key'], success: Canned) {
    this.#place = place
    this.success = success
  }

  readonly fetch: typeof fetch = async (input, init) => {
    const request = new Request(input, init)
    const { method, url, headers } = request
    if (request.body === null) return toResponse([404])
    const body = (await request.json()) as Record<string, unknown>
    this.requests.push({ method, url, headers, body })
    const place = this.#place
    const key = place !== 'none' && ('field' in place ? body[place.field] : headers.get(place.header))
    const isNew = !key || !this.#keys.has(key)
    if (isNew && !this.refusal) {
      this.#keys.add(key)
      this.effects += 1
    }
    if (this.losses === 0) return toResponse((isNew && this.refusal) || this.success)
    this.losses -= 1
    throw new TypeError('fetch failed')
  }
}
