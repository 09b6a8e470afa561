/** The ledger's pure function, against a second model and in examples. */
import { describe, expect, test } from 'vitest'
import { applyCall } from '../../../src/addons/credits/rules.ts'
import type { Call } from '../../../src/addons/credits/rules.ts'
import { EMPTY_ACCOUNT } from '../../../src/addons/credits/state.ts'
import { fc } from '../../support/fast-check.ts'
import { checksCoverage, isFull, shareOf } from '../../support/length.ts'
import { MemoryLedger } from './memory-ledger.ts'
import { Model } from './model.ts'

const BALANCE = { kind: 'balance' } as const

const between = (min: number, max: number) => fc.noBias(fc.integer({ min, max }))
const oneOf = <const T>(...values: T[]) => fc.noBias(fc.constantFrom(...values))
const grantId = oneOf('a', 'g1', 'g2', 'g3', 'g4')
const holdId = oneOf('h1', 'h1', 'h2', 'h3', 'a')
const debitId = oneOf('a', 'b', 'c', 'd', 'e', 'f')
const ofHold = { operationId: holdId, nr: oneOf(0, 0, 0, 1, 1, 2) }
const weighted = (weight: number, fields: Record<string, fc.Arbitrary<unknown>>) => ({
  weight,
  arbitrary: fc.record(fields) as fc.Arbitrary<Call | { kind: 'wait'; ticks: number }>,
})
const anyStep = fc.oneof(
  weighted(4, {
    kind: oneOf('grant'),
    operationId: grantId,
    amount: oneOf(0, 6, 6, 15, 15),
    expiresAtMs: oneOf(null, null, 0, 2, 5, 9),
  }),
  weighted(2, { kind: oneOf('consume'), operationId: debitId, amount: oneOf(0, 2, 2, 7, 7) }),
  weighted(5, { kind: oneOf('hold'), operationId: holdId, max: between(0, 7), timeoutMs: between(1, 6) }),
  weighted(3, { kind: oneOf('report'), ...ofHold, cost: between(0, 12) }),
  weighted(3, { kind: oneOf('settle', 'close'), ...ofHold, cost: between(0, 14) }),
  weighted(1, { kind: oneOf('release'), ...ofHold, cost: oneOf(0) }),
  weighted(3, { kind: oneOf('revoke'), operationId: debitId, grant: grantId, amount: oneOf(undefined, 0, 4, 15) }),
  weighted(2, { kind: oneOf('refund'), operationId: fc.oneof(debitId, debitId, holdId) }),
  weighted(4, { kind: oneOf('wait'), ticks: between(1, 4) }),
)
/** Without holds, and on one grant, so that revokes often meet their own refunds and expired credits. */
const revokeStep = fc.oneof(
  weighted(2, { kind: oneOf('grant'), operationId: grantId, amount: oneOf(15), expiresAtMs: oneOf(null, 2, 5) }),
  weighted(1, { kind: oneOf('consume'), operationId: debitId, amount: oneOf(7) }),
  weighted(4, { kind: oneOf('revoke'), operationId: debitId, grant: oneOf('a'), amount: oneOf(undefined, 4, 15) }),
  weighted(2, { kind: oneOf('refund'), operationId: debitId }),
  weighted(2, { kind: oneOf('wait'), ticks: between(1, 4) }),
)
const EXPIRING: Call = { kind: 'grant', operationId: 'a', amount: 15, expiresAtMs: 2 }
const anySteps = fc.oneof(
  { weight: 3, arbitrary: fc.array(anyStep, { maxLength: 70, size: 'max' }) },
  { weight: 1, arbitrary: fc.array(revokeStep, { maxLength: 40, size: 'max' }).map((steps) => [EXPIRING, ...steps]) },
)

test(
  'agrees with a second model on any sequence of calls, and the history explains the balance',
  { tags: 'full', timeout: 120_000 },
  async () => {
    const seen = new Set<string>()
    const property = fc.property(anySteps, (steps) => {
      const [ledger, model] = [new MemoryLedger(), new Model()]
      const [ours, theirs]: [unknown[], unknown[]] = [[], []]
      let shown: string[] = []
      for (const step of steps) {
        if (step.kind === 'wait') {
          for (let tick = 0; tick < step.ticks; tick += 1) model.tick()
          ledger.nowMs = model.now
        } else {
          const isRelative = step.kind === 'grant' && step.expiresAtMs !== null
          const call = isRelative ? { ...step, expiresAtMs: model.now + Number(step.expiresAtMs) } : step
          const result = ledger.call(call) as { status?: string; error?: string; isRepeat?: boolean }
          ours.push(result)
          theirs.push(model.call(call))
          seen.add(`${call.kind} ${result.status ?? result.error}${result.isRepeat ? ' again' : ''}`)
        }
        const { result: balance, entries } = ledger.preview(BALANCE)
        const history = [...ledger.entries, ...entries]
        let sum = 0
        const isExplained = history.every(
          (entry, index) =>
            entry.id === index + 1 &&
            entry.balance === (sum += entry.amount) &&
            entry.at >= (history[index - 1] ?? entry).at,
        )
        const lines = history.map(({ kind, amount, operationId, at }) => `${kind} ${amount} ${operationId} ${+at}`)
        const isAppended = shown.every((line, index) => line === lines[index])
        shown = lines
        ours.push({ balance, sum, isExplained, isAppended })
        theirs.push({ balance: model.call(BALANCE), sum: model.unaccounted, isExplained: true, isAppended: true })
      }
      expect(ours).toEqual(theirs)
    })
    await fc.assert(property, { numRuns: isFull ? shareOf(3000) : 100 })
    const rare = ['revoke revoked again', 'hold settled', 'settle refunded', 'close closed again', 'grant expired']

    if (checksCoverage) expect([...seen]).toEqual(expect.arrayContaining(rare))
  },
)

describe('examples', () => {
  const grant = (operationId: string, amount: number, expiresAtMs: number | null = null): Call => ({
    kind: 'grant',
    operationId,
    amount,
    expiresAtMs,
  })
  const consume = (amount: number): Call => ({ kind: 'consume', operationId: 'job', amount })
  const hold = (max: number, operationId = 'job'): Call => ({ kind: 'hold', operationId, max, timeoutMs: 100 })
  const onHold = (kind: 'settle' | 'close' | 'release' | 'report', cost: number, nr = 0): Call => ({
    kind,
    operationId: 'job',
    nr,
    cost,
  })
  const revoke = (amount?: number, operationId = 'back'): Call => ({ kind: 'revoke', operationId, grant: 'a', amount })
  const refund = (operationId = 'job'): Call => ({ kind: 'refund', operationId })
  const ten = grant('a', 10)
  const tenUntil50 = grant('a', 10, 50)

  // A number among the calls sets the time.
  test.each<[string, (Call | number)[], available: number]>([
    ['a timeout charges the last reported cost', [ten, hold(8), onHold('report', 3), 100], 7],
    ['a report restarts the timeout', [ten, hold(8), 99, onHold('report', 3), 198], 2],
    [
      'a late settlement replaces the charge of the timeout',
      [ten, hold(8), onHold('report', 3), 100, onHold('settle', 5)],
      5,
    ],
    ['so does a late release', [ten, hold(8), onHold('report', 3), 100, onHold('release', 0)], 10],
    ['a retried job pays again', [ten, hold(4), onHold('close', 3), hold(4), onHold('settle', 4, 1)], 3],
    [
      'a late settlement releases the retry',
      [ten, hold(8), 100, hold(8), onHold('settle', 5), onHold('settle', 7, 1)],
      5,
    ],
    ['a late close leaves the retry open', [ten, hold(8), 100, hold(8), onHold('close', 1)], 1],
    ['a cost above max makes the balance negative', [ten, hold(8), onHold('settle', 13)], -3],
    ['a refund that overtakes its deduction closes the ID', [ten, refund(), consume(4)], 10],
    ['a refund ends an open hold', [ten, hold(8), refund(), onHold('settle', 5)], 10],
    ['what expires first is spent first', [grant('b', 10), tenUntil50, consume(10), 50], 10],
    [
      'a grant that expires while it is held still pays',
      [grant('b', 10), tenUntil50, hold(8), 60, onHold('settle', 5)],
      10,
    ],
    ['refunded credits expire with their grant', [tenUntil50, consume(4), 60, refund()], 0],
    [
      'a refunded overdraft does not make credits permanent',
      [tenUntil50, hold(8), onHold('settle', 13), refund(), 50],
      0,
    ],
    ['an expired grant does not pay off a debt', [ten, consume(4), revoke(10), 60, grant('b', 9, 50)], -4],
    ['a revoke takes expired credits first', [tenUntil50, grant('b', 10), consume(4), 60, revoke(10)], 6],
    ['its refund does not revive them', [tenUntil50, consume(4), 60, revoke(6), revoke(4, 'more'), refund('back')], -4],
    ['but a later revoke finds them again', [tenUntil50, 60, revoke(10), refund('back'), revoke(10, 'more')], 0],
    ['revokes take at most the grant', [ten, grant('b', 10), revoke(7), revoke(7, 'more')], 10],
    ['a revoke without an amount takes what is left', [ten, grant('b', 10), consume(4), revoke()], 10],
  ])('%s', (_, steps, available) => {
    const ledger = new MemoryLedger()
    for (const step of steps) {
      if (typeof step === 'number') ledger.nowMs = step
      else expect(ledger.call(step)).not.toHaveProperty('error')
    }
    expect(ledger.call(BALANCE)).toMatchObject({ available })
  })

  test('rejects a hold beyond 1,000 open ones, and still grants', () => {
    const open = { max: 1, reportedCost: 0, timeoutMs: 100, timesOutAtMs: 100 }
    const holds = Array.from({ length: 1000 }, (_, nr) => ({ ...open, operationId: `job-${nr}` }))
    const operations = new Map([
      ['grant:a', undefined],
      ['debit:job', undefined],
    ])
    const { account } = applyCall({ account: { ...EMPTY_ACCOUNT, holds }, operations }, ten, 0)

    expect(() => applyCall({ account, operations }, hold(1), 0)).toThrow('1000 open holds')

    const fewer = { ...account, holds: holds.slice(1) }
    expect(applyCall({ account: fewer, operations }, hold(1), 0).result).toMatchObject({ status: 'held' })
  })

  test('rejects a report that would make a timeout overflow the balance', () => {
    const ledger = new MemoryLedger()
    const huge = onHold('report', Number.MAX_SAFE_INTEGER)
    for (const call of [ten, hold(1), hold(1, 'other'), huge]) ledger.call(call)
    expect(ledger.call({ ...huge, operationId: 'other' } as Call)).toEqual({ error: 'InvalidInputError' })
  })
})
