/** Events, spans and metrics contain no personal data, bodies or credentials. */
import type { BillingEvent } from 'billonce'
import { instrument } from 'billonce/opentelemetry'
import { expect, test } from 'vitest'
import { virtualTime } from '../support/world.ts'
import { AMOUNT, runEventScenario, SECRETS } from './event-scenario.ts'
import { createTelemetry } from '../telemetry/in-memory-sdk.ts'

virtualTime()

/** The allowlist of event fields. Check that a new field cannot leak data before you add it. */
const FIELDS = [
  'ageMs',
  'atMs',
  'attempt',
  'attempts',
  'by',
  'count',
  'durationMs',
  'fault',
  'fields',
  'found',
  'from',
  'headroomMs',
  'key',
  'kind',
  'markedReplay',
  'nextAttemptAtMs',
  'reason',
  'result',
  'revision',
  'source',
  'state',
  'status',
  'step',
  'to',
  'type',
  'why',
  'windowEndsAtMs',
  'word',
]

test('leaks no secrets or personal data into events, spans or metrics', async () => {
  const events: BillingEvent[] = []
  const seen = createTelemetry()
  const { fakeApi } = await runEventScenario((billing) => {
    billing.subscribe((event) => events.push(event))
    instrument(billing, { tracer: seen.tracer, meter: seen.meter })
  })
  const spans = seen.spans().map((span) => ({
    name: span.name,
    attributes: span.attributes,
    events: span.events,
    links: span.links,
    status: span.status,
  }))
  const told = { events, spans, metrics: await seen.metrics() }

  // Confirm that the secrets were really sent. The ledger masks the credential as `[withheld]`.
  const sent = JSON.stringify(fakeApi.ledger.requests)
  for (const secret of ['[withheld]', 'cus_secret', 'description-secret', 'metadata-secret', 'meter-secret']) {
    expect(sent).toContain(secret)
  }
  expect(sent).toContain(String(AMOUNT))
  expect(new Set(events.map(({ type }) => type)).size).toBeGreaterThanOrEqual(11)
  expect(spans.length).toBeGreaterThan(15)
  for (const [where, what] of Object.entries(told)) {
    const text = JSON.stringify(what)
    for (const secret of SECRETS) expect(text, `${secret} in ${where}`).not.toContain(secret)
  }
  expect(
    [...new Set(events.flatMap((event) => Object.keys(event)))].filter((field) => !FIELDS.includes(field)),
  ).toEqual([])
})
