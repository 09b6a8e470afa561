/**
 * The `status` of a receipt is read regardless of case, because Java and C# servers often send "DECLINED" or
 * "PROCESSING".
 */
import { standard } from 'billonce'
import type { BillingEvent } from 'billonce'
import { reconcile, recordEvidence } from 'billonce/admin'
import { loseResponse, wrongReceipt } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { advanceTime, coffee, settled, setUp, virtualTime } from '../../support/world.ts'
import type { World } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const ref = { kind: 'charge', ...order }
const HOUR_MS = 3_600_000
const NO = ['FAILED', 'Declined', 'VOIDED', 'refused', 'CANCELLED']
const NOT_YET = ['PROCESSING', 'In Process', 'PENDING']
const unknownWords = (events: readonly BillingEvent[]): string[] =>
  events.flatMap((event) => (event.type === 'unknown-status' ? [event.word] : []))

async function repliedWith(status: string, options?: Parameters<typeof standard>[0]): Promise<World> {
  const faults = [wrongReceipt({ fields: { status } })]
  const world = setUp({ fakeApi: { faults }, client: { dialect: standard(options) } })
  await settled(world.billing.charge(coffee, order))
  return world
}

describe('the status in a 200 response', () => {
  test.each(NO)('%s leaves the charge unknown and blocks the next revision', async (status) => {
    const { billing, fakeApi } = await repliedWith(status)
    expect(await billing.find(ref)).toMatchObject({ status: 'unknown', reason: 'receipt-differs' })
    const next = billing.charge(coffee, { ...order, revision: 2 })
    await expect(settled(next)).rejects.toMatchObject({ reason: 'earlier-revision-open' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test.each(NOT_YET)('%s is reported as still processing', async (status) => {
    const { billing } = await repliedWith(status)
    expect(await billing.find(ref)).toMatchObject({ status: 'accepted', progress: 'processing' })
  })

  test.each(['REFUNDED', 'PartiallyRefunded', 'partially-refunded'])(
    '%s counts as a successful charge',
    async (status) => {
      const { billing, events } = await repliedWith(status)
      expect(await billing.find(ref)).toMatchObject({ status: 'succeeded' })
      expect(unknownWords(events)).toEqual([])
    },
  )
})

describe('an unrecognized receipt status', () => {
  test('counts as paid and emits unknown-status, unless the statuses option defines it', async () => {
    const { billing, events } = await repliedWith('im Einzug')
    expect(await billing.find(ref)).toMatchObject({ status: 'succeeded' })
    expect(unknownWords(events)).toEqual(['im Einzug'])

    const told = await repliedWith('IM EINZUG', { statuses: { 'im Einzug': 'processing' } })
    expect(await told.billing.find(ref)).toMatchObject({ status: 'accepted', progress: 'processing' })
    expect(unknownWords(told.events)).toEqual([])
  })

  test('is truncated and stripped of control characters in the event', async () => {
    const { events } = await repliedWith(`a\u001B[31m\n\u202Eb\u2028${'é'.repeat(1000)}`)
    expect(unknownWords(events)).toEqual([`a [31m b ${'é'.repeat(30)}`])
  })

  test('throws if the statuses option maps a status to an invalid meaning', () => {
    const statuses = { gebucht: 'yes' } as unknown as { gebucht: 'succeeded' }
    expect(() => standard({ statuses })).toThrow(expect.objectContaining({ field: 'statuses.gebucht' }))
  })
})

describe('a receipt passed to recordEvidence()', () => {
  const lost = async (options?: Parameters<typeof standard>[0]): Promise<World> => {
    const client = { retry: { maxAttempts: 1 }, dialect: standard(options) }
    const world = setUp({ fakeApi: { faults: [loseResponse()] }, client })
    await settled(world.billing.charge(coffee, order))
    await advanceTime(HOUR_MS)
    return world
  }

  test.each([...NO, ...NOT_YET, 'geplatzt'])('does not mark a charge as paid if its status is %s', async (status) => {
    const { billing } = await lost({ statuses: { geplatzt: 'failed' } })
    const receipt = { id: 'ch_000001', status }
    const evidence = recordEvidence(billing, ref, { source: 'webhook', found: 'applied', receipt })
    await expect(settled(evidence)).rejects.toMatchObject({ field: 'receipt' })
    await settled(reconcile(billing, () => ({ found: 'applied', receipt })))
    expect(await billing.find(ref)).toMatchObject({ status: 'unknown' })
  })

  test('marks a charge as paid if its status is unrecognized, and emits unknown-status', async () => {
    const { billing, events } = await lost()
    const receipt = { id: 'ch_000001', status: 'gebucht' }
    await settled(recordEvidence(billing, ref, { source: 'webhook', found: 'applied', receipt }))
    expect(await billing.find(ref)).toMatchObject({ status: 'succeeded' })
    expect(unknownWords(events)).toEqual(['gebucht'])
  })
})
