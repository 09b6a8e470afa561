/** In a page or an app, only PUT and PATCH writes are ordered, and the user may leave at any time. */
import type { BillingClient } from 'billonce'
import { delay, stall } from 'billonce/testing'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { advanceTime, BASE_URL, SCOPE, settled, virtualTime } from '../../../support/world.ts'
import { call, forValues, putSeats, setUpOrder, sleep } from './set-up.ts'

virtualTime()
beforeEach(() => void vi.stubGlobal('location', new URL(BASE_URL)).stubGlobal('navigator', { onLine: true }))
afterEach(() => void vi.unstubAllGlobals())

function openPage() {
  const world = setUpOrder({ credentials: () => ({ scope: SCOPE, headers: {} }) })
  const write = (quantity: number, background: boolean) =>
    world.billing.write(putSeats, { team: 'a', quantity }, { operationId: `value-${quantity}`, background })
  return { ...world, put: (value: number) => write(value, false), queuePut: (value: number) => write(value, true) }
}

test('usage is no group', async () => {
  const { billing, leaveOpen, listSent } = openPage()
  await leaveOpen([1])

  await settled(call(billing, 2))

  expect(listSent()).toEqual([2])
})

test('a PUT sends the earlier ones that have failed first', async () => {
  const { leaveOpen, listRequests, put } = openPage()
  await leaveOpen([1, 2], put)

  await settled(put(3))

  expect(listRequests()).toEqual([
    [1, 0],
    [2, 100],
    [3, 200],
  ])
})

test.each([
  [50, 200],
  [350, 350],
])('a PUT that comes %i ms after one in flight is sent at %i ms', async (gapMs, sentAtMs) => {
  const { faults, listRequests, queuePut, warmUp } = openPage()
  await warmUp()
  faults.add(delay(2000))

  await queuePut(1)
  await advanceTime(gapMs)
  await queuePut(2)
  await advanceTime(5000)

  expect(listRequests()).toEqual([
    [1, 0],
    [2, sentAtMs],
  ])
})

test('a call that has waited gets its head start too', async () => {
  const { faults, leaveOpen, listRequests, put } = openPage()
  await leaveOpen([1], put)
  faults.add(delay(2000))

  await settled(Promise.all([put(2), sleep(500).then(() => put(3))]))

  expect(listRequests()).toEqual([
    [1, 0],
    [2, 500],
    [3, 700],
  ])
})

describe('close()', () => {
  /** Only a page without Node's version is a real device, and not a DOM emulation. */
  async function signOut(billing: BillingClient): Promise<void> {
    const spy = vi.spyOn(process, 'versions', 'get').mockReturnValue({ ...process.versions, node: '' })
    const closing = billing.close()
    spy.mockRestore()
    await settled(closing)
  }

  test('sends the newest of the failed writes last', async () => {
    const { billing, faults, leaveOpen, listBilled, put } = openPage()
    await leaveOpen([1, 2], put)
    faults.add(delay(150, forValues(1)))

    await signOut(billing)

    expect(listBilled()).toEqual([1, 2])
  })

  test('sends a write that is waiting for a head start', async () => {
    const { billing, faults, listRequests, queuePut, warmUp } = openPage()
    await warmUp()
    faults.add(delay(1000))
    await queuePut(1)
    await advanceTime(50)
    await queuePut(2)

    await signOut(billing)

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 200],
    ])
  })

  test('waits half of its three seconds for a write that hangs', async () => {
    const { billing, faults, leaveOpen, listBilled, listRequests, put, queuePut } = openPage()
    await leaveOpen([1], put)
    faults.add(stall({ ...forValues(1), afterEffect: false }))
    await queuePut(2)

    await signOut(billing)

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 1500],
    ])
    expect(listBilled()).toEqual([2])
  })

  test('sends the newest of the writes that were made offline last', async () => {
    const { billing, faults, listBilled, queuePut } = openPage()
    Object.assign(navigator, { onLine: false })
    for (const value of [1, 2, 3]) {
      await queuePut(value)
      await advanceTime(1000)
    }
    Object.assign(navigator, { onLine: true })
    faults.add(delay(150, forValues(2)))

    await signOut(billing)

    expect(listBilled()).toEqual([1, 2, 3])
  })

  test('sends the newest write last right after a relaunch', async () => {
    const { anotherClient, faults, leaveOpen, listBilled, put } = openPage()
    await leaveOpen([1, 2], put)
    faults.add(delay(150, forValues(1)))
    const relaunched = anotherClient()
    relaunched.start()

    await signOut(relaunched)

    expect(listBilled()).toEqual([1, 2])
  })
})
