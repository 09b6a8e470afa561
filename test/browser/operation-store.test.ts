/**
 * The store behind the React hooks, in virtual time: when it reads the journal, which state wins, and what it evicts.
 */
import type { BillingClient } from 'billonce'
import { memoryJournal } from 'billonce'
import { recordEvidence } from 'billonce/admin'
import { loseResponse } from 'billonce/testing'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { getOperationStore, OperationQuery } from '../../src/browser/operation-store.ts'
import type { OperationState, StoreIdentity } from '../../src/browser/operation-store.ts'
import { createJournalError, interceptJournal } from '../core/delivery/fault-injection.ts'
import { advanceTime, coffee, flushPending, settled, setUp, virtualTime } from '../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const nameOf = (operationId: string): StoreIdentity => ({
  kind: 'charge',
  operationId,
  subject: undefined,
  subjectField: undefined,
})

/** A minimal `document` whose visibility can be changed. */
class FakeDocument extends EventTarget {
  visibilityState: 'visible' | 'hidden' = 'visible'
  readonly defaultView = new EventTarget()

  turn(to: 'visible' | 'hidden'): void {
    this.visibilityState = to
    this.dispatchEvent(new Event('visibilitychange'))
  }
}

let page: FakeDocument
beforeEach(() => {
  page = new FakeDocument()
  vi.stubGlobal('document', page)
})
afterEach(() => {
  vi.unstubAllGlobals()
})

function shown(billing: BillingClient, operationId = 'order-1') {
  const operation = getOperationStore(billing).getOperation(nameOf(operationId))
  const states: OperationState[] = []
  const unmount = getOperationStore(billing).mount(operation, () => states.push(operation.state))
  return { operation, states, unmount }
}

const statusOf = (state: OperationState): string | undefined => ('outcome' in state ? state.outcome?.status : undefined)

describe('changes from another tab', () => {
  test('shows within 2 seconds that another tab has settled the operation', async () => {
    const { billing, anotherClient } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
    await settled(anotherClient({ retry: { maxAttempts: 1 } }).charge(coffee, order))
    const { operation } = shown(billing)
    await flushPending()
    expect(statusOf(operation.state)).toBe('unknown')

    await settled(anotherClient().resume())
    await advanceTime(1900)
    expect(statusOf(operation.state)).toBe('unknown')
    await advanceTime(200)
    expect(statusOf(operation.state)).toBe('succeeded')
  })

  test('shows a new operation when the window regains focus', async () => {
    const { billing, anotherClient } = setUp()
    const { operation } = shown(billing)

    await flushPending()
    await settled(anotherClient().charge(coffee, order))
    await advanceTime(10_000)
    expect(operation.state).toEqual({ phase: 'idle', isReading: false })

    page.defaultView.dispatchEvent(new Event('focus'))
    await flushPending()
    expect(statusOf(operation.state)).toBe('succeeded')
  })

  test('stops polling while the page is hidden, and refreshes when it becomes visible', async () => {
    const { billing, anotherClient } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
    await settled(anotherClient({ retry: { maxAttempts: 1 } }).charge(coffee, order))
    const { operation } = shown(billing)
    await flushPending()
    page.turn('hidden')
    await settled(anotherClient().resume())
    const find = vi.spyOn(billing, 'find')
    await advanceTime(60_000)
    expect(find).not.toHaveBeenCalled()
    expect(vi.getTimerCount()).toBe(0)

    page.turn('visible')
    await flushPending()
    expect(statusOf(operation.state)).toBe('succeeded')
  })

  test('shows a new operation when the page becomes visible', async () => {
    const { billing, anotherClient } = setUp()
    const { operation } = shown(billing)

    await flushPending()
    expect(operation.state).toEqual({ phase: 'idle', isReading: false })

    page.turn('hidden')
    await settled(anotherClient().charge(coffee, order))
    page.turn('visible')
    await flushPending()
    expect(statusOf(operation.state)).toBe('succeeded')
  })

  test('does not poll when the operation is settled or no component is mounted', async () => {
    const { billing, anotherClient } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
    await settled(anotherClient({ retry: { maxAttempts: 1 } }).charge(coffee, order))
    const { unmount } = shown(billing)
    await flushPending()
    expect(vi.getTimerCount()).toBe(1)
    unmount()
    expect(vi.getTimerCount()).toBe(0)

    await settled(anotherClient().resume())
    shown(billing)
    await flushPending()
    expect(vi.getTimerCount()).toBe(0)
  })
})

describe('operation state', () => {
  test('discards a read that started before the last call finished', async () => {
    const world = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
    const declined = { ...coffee, paymentMethod: 'pm_declined' }

    await settled(world.anotherClient({ retry: { maxAttempts: 1 } }).charge(declined, order))
    let release = (): void => {}
    let isSlow = false
    const journal = interceptJournal(world.journal, async (call, run) => {
      const result = await run()
      if (call.method === 'history' && isSlow) {
        isSlow = false
        await new Promise<void>((resolve) => {
          release = resolve
        })
      }
      return result
    })
    const billing = world.anotherClient({ journal })
    const { operation, states, unmount } = shown(billing)
    await flushPending()
    expect(statusOf(operation.state)).toBe('unknown')

    isSlow = true
    operation.refresh()
    await flushPending()
    const result = await settled(operation.run(() => billing.charge(declined, order)))
    expect(statusOf(result)).toBe('rejected')

    release()
    await flushPending()
    expect(statusOf(operation.state)).toBe('rejected')
    expect(states.map(statusOf)).toEqual(['unknown', 'unknown', 'rejected'])
    unmount()
  })

  test('keeps showing a success whose receipt could not be stored', async () => {
    const world = setUp()
    const journal = interceptJournal(world.journal, async (call, run) => {
      if (call.method === 'replace') throw createJournalError()
      return await run()
    })
    const billing = world.anotherClient({ journal })
    const { operation } = shown(billing)

    const result = await settled(operation.run(() => billing.charge(coffee, order)))
    expect(result).toMatchObject({ phase: 'known', outcome: { status: 'succeeded' } })
    expect(await billing.find({ kind: 'charge', ...order })).toMatchObject({ status: 'unknown' })

    page.turn('visible')
    await flushPending()
    expect(statusOf(operation.state)).toBe('succeeded')
  })

  test('shows the offline state while the call is still running', async () => {
    const { billing } = setUp()
    vi.stubGlobal('navigator', { onLine: false })
    const { operation } = shown(billing)
    const running = operation.run(() => billing.charge(coffee, { ...order, deadlineMs: 10_000 }))
    await flushPending()
    expect(operation.state).toMatchObject({ phase: 'working', outcome: { status: 'deferred', reason: 'offline' } })
    expect(await settled(running)).toMatchObject({ phase: 'known', outcome: { status: 'deferred', reason: 'offline' } })
  })

  test('keeps showing the error of a call until the outcome changes', async () => {
    const { billing, anotherClient } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })

    await settled(anotherClient({ retry: { maxAttempts: 1 } }).charge(coffee, order))
    const { operation } = shown(billing)
    await flushPending()
    const result = await settled(operation.run(() => billing.charge(coffee, { ...order, revision: 2 })))
    expect(result).toMatchObject({ phase: 'error', error: { code: 'ERR_REVISION_REFUSED' } })

    await advanceTime(10_000)
    expect(operation.state).toMatchObject({
      phase: 'error',
      error: { code: 'ERR_REVISION_REFUSED', sentByThisCall: false },
      outcome: { status: 'unknown', delivery: 'continues' },
    })

    await settled(billing.resume())
    expect(operation.state).toMatchObject({ phase: 'known', outcome: { status: 'succeeded' } })
  })

  test('still shows the error of a call to a component that mounts later', async () => {
    const { billing, anotherClient } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })

    await settled(anotherClient({ retry: { maxAttempts: 1 } }).charge(coffee, order))
    const operation = getOperationStore(billing).getOperation(nameOf('order-1'))
    await settled(operation.run(() => billing.charge(coffee, { ...order, revision: 2 })))
    const { unmount } = shown(billing)
    await flushPending()
    expect(operation.state).toMatchObject({ phase: 'error', outcome: { status: 'unknown' } })
    unmount()
  })

  test('clears a journal error when the journal recovers', async () => {
    const world = setUp()
    let isBroken = true
    const journal = interceptJournal(world.journal, async (_call, run) => {
      if (isBroken) throw createJournalError()
      return await run()
    })
    const billing = world.anotherClient({ journal })
    const { operation } = shown(billing)

    await advanceTime(100)
    expect(operation.state).toMatchObject({ phase: 'error', error: { code: 'ERR_JOURNAL_UNAVAILABLE' } })

    isBroken = false
    page.turn('visible')
    await advanceTime(100)
    expect(operation.state).toEqual({ phase: 'idle', isReading: false })
  })

  test('reports an exception from user code as an Error without a code', async () => {
    const { billing } = setUp()
    const operation = getOperationStore(billing).getOperation(nameOf('order-1'))
    const thrown: unknown[] = [new TypeError('a'), 'text', Object.assign(new Error('b'), { code: 'ENOENT' })]

    for (const one of thrown) {
      const result = await operation.run(() => Promise.reject(one))
      expect(result.phase).toBe('error')
      if (result.phase !== 'error') continue
      expect(result.error).toBeInstanceOf(Error)
      expect(result.error.code).toBeUndefined()
      expect(result.error === one || result.error.cause === one).toBe(true)
    }
  })

  test('rejects a missing or unexpected subject (meter name) without reading the journal', async () => {
    const { billing } = setUp()
    const find = vi.spyOn(billing, 'find')
    const names: StoreIdentity[] = [
      { kind: 'usage', operationId: 'a', subject: undefined, subjectField: 'meter' },
      { kind: 'charge', operationId: 'a', subject: 'exports', subjectField: undefined },
    ]

    for (const name of names) {
      const operation = new OperationQuery(getOperationStore(billing), name)
      getOperationStore(billing).mount(operation, () => {})
      await flushPending()
      expect(operation.state).toMatchObject({ phase: 'error', error: { code: 'ERR_INVALID_INPUT', field: 'subject' } })
    }
    expect(find).not.toHaveBeenCalled()
  })

  test('shows a contradiction in an earlier revision', async () => {
    const { billing, fakeApi } = setUp()
    const { operation } = shown(billing)

    await settled(billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, order))
    const second = await settled(billing.charge(coffee, { ...order, revision: 2 }))
    await flushPending()
    expect(operation.state).toMatchObject({ phase: 'known', outcome: { status: 'succeeded', key: second.key } })
    expect(fakeApi.ledger.effects).toHaveLength(1)

    await settled(
      recordEvidence(
        billing,
        { kind: 'charge', ...order, revision: 1 },
        { source: 'webhook', found: 'applied', receipt: { id: 'ch_late' } },
      ),
    )
    await flushPending()
    expect(operation.state).toMatchObject({ phase: 'known', outcome: { status: 'unknown', reason: 'contradicted' } })
  })
})

describe('after unmounting', () => {
  test('does not read the journal on client events', async () => {
    const { billing } = setUp()
    const { unmount } = shown(billing)

    await advanceTime(100)
    unmount()
    const find = vi.spyOn(billing, 'find')
    await settled(billing.charge(coffee, order))
    await advanceTime(10_000)
    expect(find).not.toHaveBeenCalled()
  })

  test('removes all client and page listeners', async () => {
    const { billing } = setUp()
    const real = billing.subscribe.bind(billing)
    let listening = 0
    vi.spyOn(billing, 'subscribe').mockImplementation((listener) => {
      const stop = real(listener)
      listening += 1
      return () => {
        listening -= 1
        stop()
      }
    })
    const targets = [page, page.defaultView]
    const added = targets.map((target) => vi.spyOn(target, 'addEventListener'))
    const removed = targets.map((target) => vi.spyOn(target, 'removeEventListener'))
    const one = shown(billing)
    const other = shown(billing)
    one.unmount()

    expect(listening).toBe(1)

    other.unmount()
    expect(listening).toBe(0)
    expect(removed.map((spy) => spy.mock.calls)).toEqual(added.map((spy) => spy.mock.calls))
    expect(added.map((spy) => spy.mock.calls.length)).toEqual([1, 2])
  })

  test('evicts the oldest operations, but never a running or mounted one', async () => {
    const { billing } = setUp({ journal: memoryJournal() })
    const { operation: first } = shown(billing, 'shown')
    const running = getOperationStore(billing).getOperation(nameOf('running'))
    void running.run(() => new Promise(() => {}))
    for (let number = 1; number <= 300; number += 1) shown(billing, `order-${number}`).unmount()

    await flushPending()
    expect(getOperationStore(billing).peekOperation(nameOf('shown'))).toBe(first)
    expect(getOperationStore(billing).peekOperation(nameOf('running'))).toBe(running)
    expect(getOperationStore(billing).peekOperation(nameOf('order-300'))).toBeDefined()
    expect(getOperationStore(billing).peekOperation(nameOf('order-1'))).toBeUndefined()
  })
})
