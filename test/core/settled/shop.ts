/** A client with `onSettled` handlers that record what they get, and that a test can make fail or hang. */
import type { BillingClientOptions, SettledHandler, SettledHandlers } from 'billonce'
import { findAlerts } from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import { onTestFinished, vi } from 'vitest'
import { coffee, settled, setUp } from '../../support/world.ts'

export const MINUTE_MS = 60_000
export const order = { operationId: 'order-1' }
export const orderRef = { kind: 'charge', ...order }
export const declined = { ...coffee, paymentMethod: 'pm_declined' }
export const signedOut = { credentials: () => Promise.reject(new Error('Signed out.')) }
export const withoutHandler = { onSettled: undefined }
export const byAda = { by: 'Ada', why: 'on the statement' }

export const hang = (): Promise<never> => new Promise(() => {})
export const fail = (): never => {
  throw new Error('The database is away.')
}
export const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

export function createRecorder() {
  const logged = vi.spyOn(console, 'error').mockImplementation(() => {})
  onTestFinished(() => logged.mockRestore())
  const recorder = {
    logged,
    /** The arguments of each run. */
    calls: [] as Parameters<SettledHandler>[],
    /** Each run that has begun, and each that has resolved, such as `order-1 succeeded`. */
    begun: [] as string[],
    handled: [] as string[],
    running: 0,
    mostRunning: 0,
    /** What the handlers do. */
    work: (() => {}) as SettledHandler,
    onSettled: {} as SettledHandlers,
  }
  const handler: SettledHandler = async (outcome, write) => {
    const text = `${outcome.operationId} ${outcome.status}`
    recorder.calls.push([outcome, write])
    recorder.begun.push(text)
    recorder.running += 1
    recorder.mostRunning = Math.max(recorder.mostRunning, recorder.running)
    try {
      await recorder.work(outcome, write)
    } finally {
      recorder.running -= 1
    }
    recorder.handled.push(text)
  }
  recorder.onSettled = { charge: handler, usage: handler }
  return recorder
}

export function setUpShop(options: Parameters<typeof setUp>[0] = {}) {
  const shop = createRecorder()
  const world = setUp({ ...options, client: { onSettled: shop.onSettled, ...options.client } })
  /** Leaves a charge whose handler is due and untried: a client with the handler stores it, and one without sends it. */
  const leaveDue = async (operationId: string, more: Partial<BillingClientOptions> = {}): Promise<void> => {
    await settled(world.anotherClient({ ...more, ...signedOut }).charge(coffee, { operationId }))
    await settled(world.anotherClient({ ...more, ...withoutHandler }).charge(coffee, { operationId }))
  }
  return { ...world, shop, leaveDue }
}

export async function listAlerts(journal: JournalStore, olderThanMs?: number): Promise<string[]> {
  return (await settled(findAlerts(journal, { olderThanMs }))).map(({ reason }) => reason)
}
