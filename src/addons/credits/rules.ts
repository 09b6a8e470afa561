/** The ledger's rules: one pure function from a state, a call and a time to a change and a result. */
import { BackpressureError, InvalidInputError, NotFoundError, OperationConflictError } from '../../core/errors.ts'
import type {
  Balance,
  ConsumeResult,
  CreditEntry,
  GrantResult,
  HoldEnd,
  NotHeld,
  RefundResult,
  RevokeResult,
} from './results.ts'
import { Draft, findFirstHoldId, hasExpired, splitLots, sumLots, toDebitKey, toGrantKey } from './state.ts'
import type { Account, Lot, Operation, State, StoredHold } from './state.ts'

export interface Described {
  readonly operationId: string
  readonly description?: string | undefined
}

/** A call with validated input. `nr` is the index of a hold among those of its operation. */
export type Call =
  | (Described & { readonly kind: 'grant'; readonly amount: number; readonly expiresAtMs: number | null })
  | (Described & { readonly kind: 'consume'; readonly amount: number })
  | (Described & { readonly kind: 'hold'; readonly max: number; readonly timeoutMs: number })
  | (Described & { readonly kind: 'revoke'; readonly grant: string; readonly amount: number | undefined })
  | (Described & { readonly kind: 'refund' })
  | (Described & { readonly kind: 'report'; readonly nr: number; readonly cost: number })
  | (Described & {
      readonly kind: 'settle' | 'release' | 'close'
      readonly nr: number
      readonly cost: number
      /** Set for a settlement that only makes up for one with an invalid cost. It does not replace a release. */
      readonly isImplied?: boolean
    })
  | { readonly kind: 'balance' }

type CallOf<Kind> = Call & { readonly kind: Kind }

interface Results {
  readonly grant: GrantResult
  readonly consume: ConsumeResult
  readonly hold: NotHeld | { readonly status: 'held'; readonly nr: number; readonly balance: number }
  readonly revoke: RevokeResult
  readonly refund: RefundResult
  /** Whether the hold was still open. */
  readonly report: boolean
  readonly settle: HoldEnd
  readonly release: HoldEnd
  readonly close: HoldEnd
  readonly balance: Balance
}

export type ResultOf<C extends Call> = Results[C['kind']]

/** What has to be stored. `account` is the same object as before if nothing has changed. */
export interface Change {
  readonly account: Account
  readonly changed: ReadonlyMap<string, Operation>
  readonly entries: readonly CreditEntry[]
}

/** Every call reads and writes all open holds of its account. */
const MAX_OPEN_HOLDS = 1000
const ENDED_BY = { settle: 'settled', release: 'released', close: 'closed', timeout: 'timed-out' } as const
export const NOTHING_CHANGED = 'This call took and added no credits.'

/**
 * Applies the timeouts and expiries that are due, and then the call.
 *
 * @param state must have every operation that {@link listNeededKeys} names
 * @throws {BillingError} the call is rejected, and nothing changes
 */
export function applyCall<C extends Call>(state: State, call: C, nowMs: number): Change & { result: ResultOf<C> } {
  const draft = new Draft(state)
  // In the order of time, so that the outcome does not depend on when the next call comes.
  const due = state.account.holds.filter((hold) => hold.timesOutAtMs <= nowMs)
  for (const hold of due.toSorted((one, other) => one.timesOutAtMs - other.timesOutAtMs)) {
    draft.advanceTo(hold.timesOutAtMs)
    chargeHold(draft, 'timeout', hold.operationId, listHolds(draft, hold.operationId).length - 1, hold.reportedCost)
  }
  draft.advanceTo(nowMs)
  const result = decide(draft, call, nowMs) as ResultOf<C>
  assertSafeTotals(draft.account)
  return { account: draft.account, changed: draft.changed, entries: draft.entries, result }
}

/** The keys of the operations that a call may read. Loading them can reveal more, so ask until none is missing. */
export function listNeededKeys({ account, operations }: State, call: Call, nowMs: number): string[] {
  const keys = account.holds.filter((hold) => hold.timesOutAtMs <= nowMs).map((hold) => toDebitKey(hold.operationId))
  if (call.kind !== 'balance') keys.push((call.kind === 'grant' ? toGrantKey : toDebitKey)(call.operationId))
  if (call.kind === 'revoke') keys.push(toGrantKey(call.grant))
  const loaded = keys.map((key) => operations.get(key))
  for (const operation of loaded) if (operation?.kind === 'revoke') keys.push(toGrantKey(operation.grant))
  for (const lot of [...account.lots, ...loaded.flatMap(listTaken)])
    if (hasExpired(lot, nowMs)) keys.push(toGrantKey(String(lot.grant)))
  return keys
}

function decide(draft: Draft, call: Call, nowMs: number): ResultOf<Call> {
  if (call.kind === 'balance') return describeBalance(draft)
  if (call.kind === 'grant') return grant(draft, call, nowMs)
  if (call.kind === 'report') return report(draft, call, nowMs)
  const stored = draft.get(toDebitKey(call.operationId))
  if (call.kind === 'refund') return refund(draft, call, stored)
  if (stored?.kind === 'refund') return { status: 'refunded' }
  if (call.kind === 'consume') return consume(draft, call, stored)
  if (call.kind === 'revoke') return revoke(draft, call, stored)
  return call.kind === 'hold' ? openHold(draft, call, stored, nowMs) : endHold(draft, call)
}

function describeBalance({ account: { lots, holds }, balance }: Draft): Balance {
  const atMs = lots[0]?.expiresAtMs ?? undefined
  const amount = sumLots(lots.filter((lot) => lot.expiresAtMs === atMs))
  return {
    available: balance,
    held: holds.reduce((sum, hold) => sum + hold.max, 0),
    nextExpiry: atMs === undefined ? undefined : { amount, at: new Date(atMs) },
  }
}

function grant(draft: Draft, call: CallOf<'grant'>, nowMs: number): GrantResult {
  const { operationId, amount, expiresAtMs } = call
  const stored = draft.get(toGrantKey(operationId))
  if (stored?.kind === 'grant') {
    if (stored.amount !== amount) throw createConflictError('amount')
    return { ...stored.result, isRepeat: true }
  }

  const isExpired = hasExpired(call, nowMs)
  const expired = isExpired ? amount : 0
  if (!isExpired) draft.add([{ grant: operationId, amount, expiresAtMs, nr: draft.account.entryCount + 1 }])
  const balance = draft.record('grant', operationId, call.description)

  const result = {
    status: isExpired ? 'expired' : 'granted',
    amount: amount - expired,
    balance,
    isRepeat: false,
  } as const
  draft.changed.set(toGrantKey(operationId), { kind: 'grant', amount, expired, revoked: 0, result })
  return result
}

function consume(draft: Draft, call: CallOf<'consume'>, stored: Operation | undefined): ConsumeResult {
  const { operationId, amount } = call
  if (stored) {
    if (stored.kind !== 'consume') throw createConflictError('kind')
    if (sumLots(stored.taken) !== amount) throw createConflictError('amount')
    return { status: 'consumed', amount, balance: stored.balance, isRepeat: true }
  }
  if (!canAfford(draft, amount)) return { status: 'insufficient', balance: draft.balance }
  const taken = draft.take(amount)
  const balance = draft.record('consume', operationId, call.description)
  draft.changed.set(toDebitKey(operationId), { kind: 'consume', taken, balance })
  return { status: 'consumed', amount, balance, isRepeat: false }
}

function revoke(draft: Draft, call: CallOf<'revoke'>, stored: Operation | undefined): RevokeResult {
  const { operationId, amount, grant: grantId } = call
  if (stored) {
    if (stored.kind !== 'revoke') throw createConflictError('kind')
    if (stored.grant !== grantId) throw createConflictError('grant')
    if (stored.amount !== amount) throw createConflictError('amount')
    return { status: 'revoked', amount: sumLots(stored.taken), balance: stored.balance, isRepeat: true }
  }

  const granted = draft.get(toGrantKey(grantId))
  if (granted?.kind !== 'grant')
    throw new NotFoundError(`The account has no such grant. ${NOTHING_CHANGED} Call again once it was granted.`)

  const left = granted.expired + sumLots(draft.account.lots.filter((lot) => lot.grant === grantId))
  const total = Math.min(amount ?? left, granted.amount - granted.revoked)
  const expired = Math.min(total, granted.expired)

  draft.count(grantId, -expired, total)
  const taken = draft.take(total - expired, grantId)
  const balance = draft.record('revoke', operationId, call.description)

  draft.changed.set(toDebitKey(operationId), { kind: 'revoke', grant: grantId, amount, taken, expired, balance })
  return { status: 'revoked', amount: total - expired, balance, isRepeat: false }
}

function refund(draft: Draft, call: CallOf<'refund'>, stored: Operation | undefined): RefundResult {
  if (stored?.kind === 'refund') return { ...stored.result, isRepeat: true }
  const taken = listTaken(stored)
  const amount = sumLots(taken)
  // What had expired before the revoke was never in the balance, so it must not pay off a debt now.
  if (stored?.kind === 'revoke') draft.count(stored.grant, stored.expired, -(amount + stored.expired))
  removeOpenHold(draft, call.operationId)
  draft.add(taken)
  const balance = draft.record('refund', call.operationId, call.description)
  const result = { status: 'refunded', amount, balance, isRepeat: false, wasUnknown: !stored } as const
  draft.changed.set(toDebitKey(call.operationId), { kind: 'refund', result, firstHoldId: findFirstHoldId(stored) })
  return result
}

function openHold(draft: Draft, call: CallOf<'hold'>, stored: Operation | undefined, nowMs: number): Results['hold'] {
  const { operationId, max, timeoutMs, description } = call
  if (stored && stored.kind !== 'hold') throw createConflictError('kind')

  const holds = stored?.holds ?? []
  const settled = holds.find(({ status }) => status === 'settled')
  if (settled) return { status: 'settled', cost: sumLots(settled.taken) }
  const open = draft.account.holds.find((hold) => hold.operationId === operationId)
  if (open) return { status: 'in-progress', retryAfterMs: open.timesOutAtMs - nowMs }

  if (!canAfford(draft, max)) return { status: 'insufficient', balance: draft.balance }
  if (draft.account.holds.length >= MAX_OPEN_HOLDS)
    throw new BackpressureError(
      `The account has ${MAX_OPEN_HOLDS} open holds. ${NOTHING_CHANGED} Call again when one has ended.`,
      MAX_OPEN_HOLDS,
    )

  const taken = draft.take(max)
  const opened = { operationId, max, reportedCost: 0, timeoutMs, timesOutAtMs: nowMs + timeoutMs }
  draft.account = { ...draft.account, holds: [...draft.account.holds, opened] }

  const entryId = draft.account.entryCount + 1
  const balance = draft.record('hold', operationId, description)
  const hold = { status: 'open', taken, balance, description, entryId } as const
  draft.changed.set(toDebitKey(operationId), { kind: 'hold', holds: [...holds, hold] })
  return { status: 'held', nr: holds.length, balance }
}

function report(draft: Draft, { operationId, nr, cost }: CallOf<'report'>, nowMs: number): boolean {
  if (listHolds(draft, operationId)[nr]?.status !== 'open') return false
  const holds = draft.account.holds.map((hold) =>
    hold.operationId === operationId ? { ...hold, reportedCost: cost, timesOutAtMs: nowMs + hold.timeoutMs } : hold,
  )
  draft.account = { ...draft.account, holds }
  return true
}

function endHold(draft: Draft, call: CallOf<'settle' | 'release' | 'close'>): HoldEnd {
  const { kind, operationId, nr, cost, isImplied } = call
  const holds = listHolds(draft, operationId)
  const own = holds[nr]
  if (!own) throw new NotFoundError(`The ledger has no such hold. ${NOTHING_CHANGED}`)
  // Work that was done is billed, so a settlement also replaces a release or a close.
  const earlier =
    holds.find(({ status }) => status === 'settled') ?? (kind === 'settle' && !isImplied ? undefined : own)
  if (earlier && earlier.status !== 'open' && earlier.status !== 'timed-out')
    return { status: earlier.status, cost: sumLots(earlier.taken), balance: earlier.balance, isRepeat: true }
  const openNr = holds.findIndex(({ status }) => status === 'open')
  if (kind === 'settle' && openNr >= 0 && openNr !== nr) chargeHold(draft, 'release', operationId, openNr, 0)
  return { status: ENDED_BY[kind], cost, balance: chargeHold(draft, kind, operationId, nr, cost), isRepeat: false }
}

/**
 * Ends a hold at a cost. Only the difference to what it has taken moves, so a grant that has expired meanwhile still
 * pays for it.
 *
 * @returns the balance
 */
function chargeHold(draft: Draft, kind: keyof typeof ENDED_BY, operationId: string, nr: number, cost: number): number {
  const holds = listHolds(draft, operationId)
  const hold = holds[nr] as StoredHold
  if (hold.status === 'open') removeOpenHold(draft, operationId)
  const [kept, unused] = splitLots(hold.taken, cost)
  draft.add(unused)
  const taken = [...kept, ...draft.take(cost - sumLots(kept))]
  const balance = draft.record(kind, operationId, hold.description)
  const ended = { ...hold, status: ENDED_BY[kind], taken, balance }
  draft.changed.set(toDebitKey(operationId), { kind: 'hold', holds: holds.with(nr, ended) })
  return balance
}

/** What is free stays available to an account that is in debt. */
function canAfford({ balance }: Draft, amount: number): boolean {
  return amount === 0 || amount <= balance
}

function listHolds(draft: Draft, operationId: string): readonly StoredHold[] {
  const stored = draft.get(toDebitKey(operationId))
  return stored?.kind === 'hold' ? stored.holds : []
}

function removeOpenHold(draft: Draft, operationId: string): void {
  draft.account = { ...draft.account, holds: draft.account.holds.filter((hold) => hold.operationId !== operationId) }
}

function listTaken(operation: Operation | undefined): readonly Lot[] {
  if (operation?.kind === 'hold') return operation.holds.flatMap((hold) => hold.taken)
  return operation && 'taken' in operation ? operation.taken : []
}

/** Counts the open holds in, because their timeouts cannot be rejected. */
function assertSafeTotals({ lots, debt, holds }: Account): void {
  const highest = holds.reduce((sum, hold) => sum + hold.max, sumLots(lots))
  const lowest = holds.reduce((sum, hold) => sum + hold.reportedCost, debt)
  if (!Number.isSafeInteger(highest) || !Number.isSafeInteger(lowest))
    throw new InvalidInputError('amount', `The balance would go beyond 2^53 - 1 credits. ${NOTHING_CHANGED}`)
}

function createConflictError(field: 'kind' | 'amount' | 'grant'): OperationConflictError {
  return new OperationConflictError(
    `The account has used this operation ID for another ${field === 'kind' ? 'kind of call' : field}. ${NOTHING_CHANGED} Give each operation its own ID.`,
    { fields: [field] },
  )
}
