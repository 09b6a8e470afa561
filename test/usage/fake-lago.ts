/**
 * Lago's event endpoints on PostgreSQL, as a local copy of that part of https://github.com/getlago/lago-api responded at
 * commit 1b1c24a6. That a batch lists every duplicate, and is rolled back, was read in its source.
 */
import type { Event, FakeProvider } from './fake-provider.ts'

/** An index includes the properties. Its rows hold this much after compression, which the fake leaves out. */
const MAX_PROPERTIES_BYTES = 2704
const DUPLICATE = { transaction_id: ['value_already_exist'] }

export function respondAsLago(server: FakeProvider, events: Event[], isBatch: boolean): Response {
  const properties = events.map((event) => JSON.stringify(event['properties']))
  if (properties.some((text) => Buffer.byteLength(text) > MAX_PROPERTIES_BYTES || text.includes('\\u0000')))
    return Response.json({ status: 500, error: 'Internal Server Error' }, { status: 500 })

  const duplicates = events.flatMap((event, index) => (server.has(event) ? [[index, DUPLICATE] as const] : []))
  if (duplicates.length > 0) {
    const details = isBatch ? Object.fromEntries(duplicates) : DUPLICATE
    const json = { status: 422, error: 'Unprocessable Entity', code: 'validation_errors', error_details: details }
    return Response.json(json, { status: 422 })
  }

  // Lago accepts any subscription.
  for (const event of events) server.store(event, event['external_subscription_id'])
  return Response.json(isBatch ? { events } : { event: events[0] })
}
