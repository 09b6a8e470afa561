/** The time to take one write from background delivery's send queue, by the length of the backlog. */
import assert from 'node:assert/strict'
import { SendQueue } from '../src/core/scheduler/background/send-queue.ts'
import { median, ratios, report } from './report.ts'
import { roundsOr, sized } from './size.ts'

const SHORT = 1000
const LONG = sized(1_000_000, 2000)
const TIMES = { createdAtMs: 0, sinceMs: 0, notBeforeMs: 0, dueAtMs: 0, expiryMs: 1, urgentAtMs: Infinity }
const CASES = [
  { name: 'usage', kind: 'usage', lane: 'first' },
  { name: 'charges', kind: 'charge', lane: 'first' },
  { name: 'retries', kind: 'usage', lane: 'retry' },
] as const

/** Empties queues of this length until it has taken `LONG` writes, and returns the microseconds for each. */
function measure({ kind, lane }: (typeof CASES)[number], length: number): number {
  const attempts = lane === 'retry' ? 1 : 0
  const fields = {
    ...TIMES,
    kind,
    attempts,
    weight: attempts,
    version: 1,
    subject: null,
    customer: null,
    hasSendDeadline: false,
  }
  const queues = Array.from({ length: LONG / length }, () => new SendQueue())
  for (const queue of queues) {
    for (let row = 0; row < length; row += 1) queue.put(0, { key: `key-${row}`, entry: undefined, ...fields })
    queue.sort(0, Infinity)
  }

  let taken = 0
  const beganAtMs = performance.now()
  for (const queue of queues) while (queue.has(lane) && queue.take(lane, 0)) taken += 1
  const ms = performance.now() - beganAtMs

  assert.equal(taken, LONG)
  return (ms * 1000) / taken
}

const rows = CASES.map((writes) => {
  const short: number[] = []
  const long: number[] = []
  for (let round = 0; round < roundsOr(3); round += 1) {
    short.push(measure(writes, SHORT))
    long.push(measure(writes, LONG))
  }
  return [writes.name, median(short), median(long), median(ratios(long, short))]
})

const head = ['', `${SHORT} waiting`, `${LONG} waiting`, 'ratio']
report({ name: 'queue', tables: [{ title: 'Microseconds to take one write', head, rows }] })
