/**
 * Polar's `POST /v1/events/ingest`, as a local copy of https://github.com/polarsource/polar responded at commit c6c3645e.
 * Since then, Polar allows a timestamp to be five seconds ahead
 * (https://polar.sh/docs/features/usage-based-billing/event-ingestion). The messages are our own.
 * It checks neither the token nor that a customer's ID is a UUID.
 */
import type { Event, FakeProvider } from './fake-provider.ts'

const MAX_REQUESTS_PER_MINUTE = 500
const MAX_LEAD_MS = 5000
/** Polar validates each event as both of these, so one error always says that the other kind of ID is missing. */
const VARIANTS = { EventCreateCustomer: 'customer_id', EventCreateExternalCustomer: 'external_customer_id' }

export class FakePolar {
  #window = { endsAtMs: 0, requests: 0 }

  respond(server: FakeProvider, events: Event[]): Response {
    if (Date.now() >= this.#window.endsAtMs) this.#window = { endsAtMs: Date.now() + 60_000, requests: 0 }
    // `Retry-After` is the whole window, not its remainder.
    if (++this.#window.requests > MAX_REQUESTS_PER_MINUTE)
      return new Response(null, { status: 429, headers: { 'retry-after': '60' } })

    const malformed = events.flatMap((event, index) => listShapeErrors(event, index, Date.now() - server.clockLagMs))
    if (malformed.length > 0) return reject('RequestValidationError', malformed)

    // Customers are checked only if every shape is right, and external IDs never.
    const unknown = events.flatMap(({ customer_id: id }, index) =>
      id === server.badCustomer ? toError([index, 'customer_id'], 'No such customer', id) : [],
    )
    if (unknown.length > 0) return reject('PolarRequestValidationError', unknown)

    const inserted = events.filter((event) => server.store(event, event['external_customer_id'])).length
    return Response.json({ inserted, duplicates: events.length - inserted })
  }
}

function reject(error: string, detail: object[]): Response {
  return Response.json({ error, detail }, { status: 422 })
}

function toError(path: unknown[], msg: string, input: unknown): object {
  return { type: 'value_error', loc: ['body', 'events', ...path], msg, input }
}

function listShapeErrors(event: Event, index: number, nowMs: number): object[] {
  const fields: string[][] = []
  if (Date.parse(String(event['timestamp'])) > nowMs + MAX_LEAD_MS) fields.push(['timestamp'])
  if (String(event['name']).length > 128) fields.push(['name'])
  for (const [name, value] of Object.entries(event['metadata'] as Event))
    if (!isValidMetadata(name, value)) fields.push(['metadata', name])
  if (fields.length === 0) return []

  return Object.entries(VARIANTS).flatMap(([variant, idField]) => [
    ...fields.map((field) => toError([index, variant, ...field], 'Invalid value', event)),
    ...(idField in event ? [] : [toError([index, variant, idField], 'Missing', event)]),
  ])
}

function isValidMetadata(name: string, value: unknown): boolean {
  if (typeof value === 'string') return /^.{1,500}$/su.test(value) && !value.includes('\0')
  if (typeof value !== 'object') return true
  if (value === null || Array.isArray(value)) return false
  return name === '_llm' || (name === '_cost' && !/\.\d{13}/.test(String((value as Event)['amount'])))
}
