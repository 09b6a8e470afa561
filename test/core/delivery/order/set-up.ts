/** A client whose writes each have another value, so that a list of values shows their order at the server. */
import { jsonWrite } from 'billonce'
import type * as Billonce from 'billonce'
import type { BillingClient, BillingClientOptions, Outcome } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { status } from 'billonce/testing'
import type { FaultTarget } from 'billonce/testing'
import { advanceTime, BASE_URL, SCOPE, settled, setUp } from '../../../support/world.ts'

/** How long the server takes for a write. A fault's error response takes no time. */
const LATENCY_MS = 100

export const putSeats = jsonWrite({ kind: 'seats', method: 'PUT', path: 'teams/{team}/seats' })
export const patchSeats = jsonWrite({ kind: 'more-seats', method: 'PATCH', path: 'teams/{team}/more-seats' })
export const postSeats = jsonWrite({ kind: 'seat-changes', path: 'teams/{team}/seat-changes' })

export interface Report {
  readonly meter?: string
  readonly customer?: string | undefined
  readonly signal?: AbortSignal
  readonly deadlineMs?: number
}

export const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))
export const failToSignIn = (): Promise<never> => Promise.reject(new Error('No key.'))
export const range = (from: number, to: number): number[] => Array.from({ length: to - from + 1 }, (_, n) => from + n)

function readValue(body: string): number {
  const { quantity, amount } = JSON.parse(body) as Record<string, unknown>
  return Number(quantity ?? amount)
}

/** Aims a fault at the writes with these values. */
export function forValues(...values: number[]): FaultTarget {
  return { when: ({ body, method }) => method !== 'HEAD' && method !== 'GET' && values.includes(readValue(body)) }
}

function toUsage(quantity: number, { signal: _signal, deadlineMs: _deadlineMs, ...params }: Report) {
  return { meter: 'seats', customer: 'cus_1', quantity, ...params }
}

/** Begins a call that waits for its outcome. */
export function call(billing: BillingClient, quantity: number, report: Report = {}): Promise<Outcome> {
  const { signal, deadlineMs } = report
  return billing.recordUsage(toUsage(quantity, report), { operationId: `value-${quantity}`, signal, deadlineMs })
}

/** Makes a background call. */
export async function queue(billing: BillingClient, quantity: number, report: Report = {}): Promise<void> {
  await billing.recordUsage(toUsage(quantity, report), { operationId: `value-${quantity}`, background: true })
}

/** A call makes one attempt, unless `client` has another `retry`. */
export function setUpOrder(client: Partial<BillingClientOptions> = {}, journal?: JournalStore) {
  const world = setUp({
    ...(journal && { journal }),
    fakeApi: {
      latencyMs: LATENCY_MS,
      requiresKey: false,
      routes: {
        seats: { kind: 'seats', idPrefix: 'st_', method: 'PUT' },
        'more-seats': { kind: 'more-seats', idPrefix: 'st_', method: 'PATCH' },
        'seat-changes': { kind: 'seat-changes', idPrefix: 'st_' },
      },
    },
    client: { operationIds: 'local', retry: { maxAttempts: 1 }, writes: [putSeats, patchSeats, postSeats], ...client },
  })
  const { faults, ledger } = world.fakeApi
  let start = { atMs: Date.now(), requests: 0, effects: 0 }

  /** Makes the lists begin here, at 0 ms. */
  const startRecording = (): void => {
    start = { atMs: Date.now(), requests: ledger.requests.length, effects: ledger.effects.length }
  }

  /** The value of each request, and the milliseconds until it arrived. */
  const listRequests = (): [value: number, atMs: number][] =>
    ledger.requests
      .slice(start.requests)
      .filter(({ body }) => body !== '')
      .map(({ body, atMs }) => [readValue(body), atMs - start.atMs])

  /** A new client sends one background write at a time, and more with each success. Then starts the recording. */
  async function warmUp(billing = world.billing): Promise<void> {
    await settled(Promise.all(range(901, 908).map((value) => call(billing, value, { customer: undefined }))))
    startRecording()
  }

  /** Makes a call for each value while the server responds with 502, and then starts the recording. */
  async function leaveOpen(
    values: readonly number[],
    write: (value: number) => Promise<unknown> = (value) => call(world.billing, value),
  ): Promise<void> {
    const outage = status(502)
    faults.add(outage)
    for (const value of values) {
      await settled(write(value))
      await advanceTime(1)
    }

    faults.remove(outage)
    startRecording()
  }

  /** Stores unsent writes, as another process without credentials leaves them, and then starts the recording. */
  async function leaveUnsent(values: readonly number[], getReport = (_value: number): Report => ({})): Promise<void> {
    const other = world.anotherClient({ credentials: failToSignIn })
    for (const value of values) {
      await call(other, value, getReport(value))
      await advanceTime(1)
    }

    await settled(other.close())
    startRecording()
  }

  return {
    ...world,
    faults,
    ledger,
    warmUp,
    leaveOpen,
    leaveUnsent,
    startRecording,
    listRequests,
    listSent: (): number[] => listRequests().map(([value]) => value),
    listBilled: (): number[] =>
      ledger.effects.slice(start.effects).map(({ params }) => Number(params['quantity'] ?? params['amount'])),
  }
}

export type OrderWorld = ReturnType<typeof setUpOrder>

/** Creates a client of this or another release, with the world's journal, server and account. */
export function connectRelease(
  release: Pick<typeof Billonce, 'createBillingClient'>,
  world: OrderWorld,
): BillingClient {
  return release.createBillingClient({
    baseUrl: BASE_URL,
    scope: SCOPE,
    journal: world.journal,
    fetch: world.fakeApi.fetch,
    credentials: { authorization: 'Bearer sk_test' },
    operationIds: 'local',
  })
}
