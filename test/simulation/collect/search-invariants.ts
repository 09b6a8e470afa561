/**
 * What must hold for a write of any kind, whatever the search returns. Like invariants.ts, these count effects at the
 * API. Of the journal, they know only when a delivery has ended.
 */
import type { EntryAlert } from 'billonce/admin'
import { describeRequest, isOpen, isToken, JOURNAL_CALLS_MS } from './payment.ts'
import type { Payment, WriteRequest } from './payment.ts'
import type { Write } from './plan.ts'
import type { World } from './world.ts'
import { isRequestOf } from './writes.ts'

export function findWriteViolations(world: World): string[] {
  const checks = [checkBills, checkResults, checkGivenUp]
  return [
    ...world.writes.all.flatMap((write) => checks.flatMap((check) => check(world, write) ?? [])),
    ...findShippedTwice(world),
  ]
}

function describeWrite({ operationId, meter, scope }: Write): string {
  return `${operationId} (${[scope, meter ?? []].flat().join(', ')})`
}

function listPayments({ api }: World, write: Write): Payment[] {
  return api.payments.filter(({ request }) => isRequestOf(write, request))
}

function listPaid(world: World, write: Write): Payment[] {
  return listPayments(world, write).filter(({ status }) => status === 'paid' || status === 'refunded')
}

/**
 * Whether the request is in a documented limit: its invoice has got a new card or price only after the key window, so
 * that it is sent under the key of a decline.
 */
export function isLateChange(world: World, { amount, atMs, card, key }: WriteRequest): boolean {
  const earlier = world.api.payments.filter(({ request }) => request.key === key && request.atMs < atMs)
  const wasWindowOver = world.stops.some(
    (stop) => stop.key === key && stop.reason === 'window-over' && stop.atMs < atMs,
  )
  const areDeclined = earlier.every(({ status }) => status === 'declined')
  return (
    wasWindowOver && areDeclined && earlier.some(({ request }) => request.card !== card || request.amount !== amount)
  )
}

/** A write is billed at most once, by billonce or by hand. */
function checkBills(world: World, write: Write): string | undefined {
  const bills = listPaid(world, write).map(({ id }) => id)
  if (world.support.handBills.includes(write)) bills.push('a bill by hand')
  return bills.length > 1 ? `billed-twice: ${describeWrite(write)} has ${bills.join(' and ')}` : undefined
}

/** `onSettled` gets a success only with the write's own payment, and a failure only if there is none. */
function checkResults(world: World, write: Write): string[] {
  const paid = listPaid(world, write)

  return world.writes.results.flatMap(({ write: one, outcome, atMs }) => {
    if (one !== write) return []
    if (outcome.status !== 'succeeded')
      return paid[0] ? `false-failure: ${describeWrite(write)} is ${outcome.status}, but has ${paid[0].id}` : []

    const isPaid = paid.some(({ id, endedAtMs = Infinity }) => id === outcome.receipt.id && endedAtMs <= atMs)
    return isPaid ? [] : `shipped-unpaid: ${describeWrite(write)} has succeeded with ${outcome.receipt.id}`
  })
}

function findShippedTwice({ support, table, writes }: World): string[] {
  const ids = [
    ...table.calls.map(({ name, paymentId }) => name === 'onPaid' && paymentId),
    ...writes.results.map(({ outcome }) => outcome.status === 'succeeded' && outcome.receipt.id),
  ]
  return [...support.shipped]
    .filter((id) => ids.includes(id))
    .map((id) => `shipped-twice: ${id} was also shipped by hand`)
}

/**
 * Once its delivery has ended, a write that was given up is not sent, unless support retries it. An invoice's next
 * revision may follow a job or a click. A click also resends a checkout's try while the API still has its key.
 */
function checkGivenUp(world: World, write: Write): string | undefined {
  const requests = world.api.requests.filter((request) => isRequestOf(write, request))

  for (const { key, atMs, fromMs = atMs, why } of listEnds(world, write)) {
    // A command stores its decision before it returns, so a job that ends meanwhile can have read it.
    const asks = world.asks.filter(({ invoice, endedAtMs }) => invoice === write.operationId && endedAtMs >= fromMs)
    const wasAsked = (request: WriteRequest): boolean =>
      asks.some(({ beganAtMs, kind }) => {
        const mayResend = kind === 'retry' || (kind === 'click' && isToken(request.card))
        return beganAtMs <= request.atMs && (mayResend || request.key !== key)
      })

    const late = requests.find((request) => request.atMs > atMs + JOURNAL_CALLS_MS && !wasAsked(request))
    if (late) return `given-up-sent: ${describeRequest(late)} was sent after ${why}`
  }
  return undefined
}

/** The moments from which a write was both given up and no longer being delivered. */
function listEnds(world: World, write: Write): { key: string; atMs: number; fromMs?: number; why: string }[] {
  const { api, stops, support, table, writes } = world
  const isOwedLater = write.kind === 'usage' || table.ids.includes(write.operationId)
  const cancellations = writes.cancellations.filter((one) => one.write === write)

  const ofStops = stops.flatMap(({ key, atMs }) => {
    const request = api.requests.find((one) => one.key === key && isRequestOf(write, one))
    const wasRefused = cancellations.some((one) => one.key === key && one.state === 'sending' && one.atMs <= atMs)
    return request && (!isOwedLater || isToken(request.card) || wasRefused)
      ? { key, atMs, why: 'its delivery had ended' }
      : []
  })

  return [
    ...ofStops,
    ...cancellations.flatMap((one) => (['canceled', 'unknown'].includes(one.state) ? { ...one, why: 'cancel' } : [])),
    ...support.takeovers.flatMap((one) => (one.write === write ? { ...one, why: 'support had taken over' } : [])),
  ]
}

/** Once the shop has come to rest, the application or a person knows the result of each write that is no invoice's. */
export function findUnbilled(world: World, alerts: readonly EntryAlert[]): string[] {
  const { support, writes } = world

  return [...writes.stored].flatMap((write) => {
    const payments = listPayments(world, write)
    const isWithPerson = alerts.some((alert) => writes.find(alert) === write) || support.handBills.includes(write)
    if (isWithPerson || payments.some((payment) => isOpen(payment) || support.shipped.has(payment.id))) return []

    // The caller of a purchase does not hand over the goods after a failure. Usage has happened, and is still owed.
    const hasResult = writes.results.some(
      (one) => one.write === write && (one.outcome.status === 'succeeded' || write.kind !== 'usage'),
    )
    const wasCanceled = writes.cancellations.some((one) => one.write === write && one.state === 'canceled')
    return hasResult || wasCanceled ? [] : `unbilled: ${describeWrite(write)} has no result and no alert`
  })
}

/** With a search that is right or has caught up, and sales before and after, only the rules' exceptions need a person. */
export function findNeedlessAlerts(world: World, alerts: readonly EntryAlert[]): string[] {
  const { api, faultsEndAtMs, plan } = world
  const { quietMs, search } = plan.setting
  const hasCaughtUp = ['right', 'lags', 'stalls'].includes(search) && api.index.stalledUntilMs <= faultsEndAtMs
  if (!hasCaughtUp || quietMs === null) return []

  return alerts.flatMap((alert) => {
    const excuse = findExcuse(world, alert)
    if (excuse) return world.count(`a person for ${excuse}`) ?? []
    return `needless-alert: ${alert.reason} ${alert.detail} for ${alert.operationId} (${alert.key.slice(0, 4)})`
  })
}

function findExcuse(world: World, alert: EntryAlert): string | undefined {
  const { api, faultsEndAtMs, plan, stops, support, table, writes } = world
  const { detail, key, reason } = alert
  const write = writes.find(alert)
  const payments = listPayments(world, write)
  const requests = api.requests.filter((request) => isRequestOf(write, request))
  const ownStops = stops.filter((stop) => stop.key === key)
  const isInvoice = table.ids.includes(write.operationId)
  const wasWithdrawn = writes.cancellations.some((one) => one.write === write)

  if (support.takeovers.some((one) => one.write === write)) return "support's own act"
  if (requests.some((request) => request.key === key && isLateChange(world, request))) return 'a late change'
  if (reason === 'expired') {
    // A cron job stores an expiry only at its next run.
    const lagMs = plan.setting.driver === 'resume' ? plan.setting.cronIntervalMs : 0
    return alert.sinceMs < faultsEndAtMs + plan.setting.quietMs! + lagMs ? 'an expiry' : undefined
  }
  if (reason === 'rejected') {
    if (!isInvoice && write.kind !== 'usage') return 'a purchase'
    if (wasWithdrawn) return 'a refused cancel'
    const hasNoCard = isInvoice && table.versions.some((one) => one.row.paymentMethod === null)
    const needsCard = hasNoCard || payments.some(({ status }) => status === 'declined')
    if (needsCard && !plan.setting.hasOnDeclined) return 'a decline'
    return requests.some(({ card }) => isToken(card)) ? 'a checkout' : undefined
  }
  if (reason !== 'unknown' && reason !== 'undelivered') return 'another problem'
  if (['no-card', 'needs-job'].includes(detail)) return 'another problem'

  if (payments.some(isOpen)) return 'an open payment'
  if (writes.all.some((one) => one !== write && one.operationId === write.operationId)) return 'a shared ID'
  if (payments.some(({ status, isRolledBack }) => status === 'paid' && !isRolledBack)) return undefined

  if (write.kind === 'charge' && requests.some((one) => one.key === key && one.fault?.startsWith('500'))) return 'a 500'
  // A proof counts once for each reason. But a write that goes on after the faults have ended must not stop again.
  if (ownStops.some((stop) => stop.reason === detail && stop.endedAtMs < faultsEndAtMs)) return 'a second stop'
  // Its retries go on until the key window ends, because a decline would be followed by the next card.
  if (reason === 'undelivered' && isInvoice && wasWithdrawn) return 'a refused cancel'

  const firstAtMs = Math.min(requests[0]?.atMs ?? Infinity, alert.sinceMs)
  const hasEarlierSale = writes.results.some(
    ({ write: one, outcome, atMs }) =>
      one.kind === write.kind && one.scope === write.scope && outcome.status === 'succeeded' && atMs < firstAtMs,
  )
  return hasEarlierSale ? undefined : 'no earlier sale'
}
