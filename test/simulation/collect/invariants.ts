/**
 * What must hold in every history. The invariants read the API's records, the application's table and the alerts that
 * support has seen. They read no journal entry, and share no code with `billonce/invoices`.
 */
import type { EntryAlert } from 'billonce/admin'
import { describeRequest, isToken, JOURNAL_CALLS_MS, wasLearned } from './payment.ts'
import type { InvoiceRequest } from './payment.ts'
import { MINUTE_MS } from './plan.ts'
import { findWriteViolations, isLateChange } from './search-invariants.ts'
import type { Row } from './table.ts'
import type { World } from './world.ts'

/** The time in which a lost response gets one retry, although the card was replaced. */
const PROMPT_RETRY_MS = 2 * MINUTE_MS

/** Each violation begins with the name of its invariant and a colon. */
export function findViolations(world: World): string[] {
  const requests = world.api.requests.filter((request): request is InvoiceRequest => 'row' in request)
  const ofRequests = requests.flatMap((request, index) => {
    const earlier = requests.slice(0, index).filter(({ invoice }) => invoice === request.invoice)
    const checks = [checkInvoiceWasLoaded, checkBody, checkDeclinedCard, checkWasAsked]
    return checks.flatMap((check) => check(world, request, earlier) ?? [])
  })

  return [
    ...ofRequests,
    ...world.table.ids.flatMap((id) => [...checkPayments(world, id), ...checkShipping(world, id)]),
    ...findWriteViolations(world),
    ...world.brokenAtRest,
    ...world.lastAlerts.map(({ reason, detail }) => `endless-alert: its printed steps do not end ${reason} ${detail}`),
  ]
}

/** Whether the sender can know that the request has had no effect. */
function wasTurnedAway({ fault }: InvoiceRequest): boolean {
  return fault === '429' || fault === 'refused'
}

/**
 * A request is sent only for an invoice that is open, and has its price and saved card. The invoice may change at any
 * time, so it is enough that the sender has just got such a row from `load`, and has not used it for an earlier request.
 */
function checkInvoiceWasLoaded(world: World, request: InvoiceRequest, earlier: InvoiceRequest[]): string | undefined {
  const { amount, atMs, card, from, invoice, key, row } = request
  const hasPrice = (one: Row): boolean => one.status === 'open' && one.amount === amount
  const isWanted = (one: Row): boolean => hasPrice(one) && (isToken(card) || one.paymentMethod === card)
  if (isWanted(row)) return undefined

  // The invoice has the ID of this key's payment, so the API only repeats the receipt.
  const payment = world.api.findByKey(key)
  if (payment && payment.id === row.paymentId) return world.count('sent for the receipt of a recorded payment')

  const sinceMs = Math.max(atMs - JOURNAL_CALLS_MS, earlier.findLast((one) => one.from === from)?.atMs ?? 0)
  const loads = world.table.calls.filter((call) => call.name === 'load' && call.by === from && call.invoice === invoice)
  const rows = loads.filter((call) => sinceMs <= call.atMs && call.atMs <= atMs).map((call) => call.row)
  if (rows.some(isWanted)) return world.count(`sent as the invoice ${row.status === 'open' ? 'changed' : 'closed'}`)

  const [first, ...later] = earlier.filter((one) => one.key === key && one.fault !== '429')
  const isPromptRetry = first && later.length === 0 && atMs < first.atMs + PROMPT_RETRY_MS + JOURNAL_CALLS_MS
  const hasOtherCard = (one: Row): boolean => hasPrice(one) && one.paymentMethod !== null
  if (isPromptRetry && (isToken(card) || [row, ...rows].some(hasOtherCard)))
    return world.count(`sent as the prompt retry of ${isToken(card) ? 'a checkout' : 'a replaced card'}`)

  // A worker has died between storing a click's attempt and sending it, so its first request is that prompt retry.
  const isAfterCrash = world.asks.some(
    (ask) =>
      ask.kind === 'click' && ask.invoice === invoice && ask.endedAtMs < atMs && atMs < ask.endedAtMs + PROMPT_RETRY_MS,
  )
  const hasTrouble = world.workers.some(({ troublesAtMs }) =>
    troublesAtMs.some((one) => one > atMs - PROMPT_RETRY_MS && one < atMs),
  )
  if (isToken(card) && !first && isAfterCrash && hasTrouble) return undefined

  // The same for a job, which had loaded this card just before its trouble.
  const hasLostAttempt = world.table.calls.some(
    (call) =>
      call.name === 'load' &&
      call.invoice === invoice &&
      isWanted(call.row) &&
      atMs < call.atMs + PROMPT_RETRY_MS + JOURNAL_CALLS_MS &&
      call.by.troublesAtMs.some((one) => call.atMs <= one && one <= Math.min(atMs, call.atMs + JOURNAL_CALLS_MS)),
  )
  if (!isToken(card) && !first && hasLostAttempt && [row, ...rows].some(hasOtherCard)) return undefined

  // A checkout reads its order once, before it checks the status of earlier payments.
  const click = world.asks.find(
    (ask) => ask.kind === 'click' && ask.invoice === invoice && ask.beganAtMs <= atMs && atMs <= ask.endedAtMs,
  )
  const isFirstOfClick = isToken(card) && click && !earlier.some((one) => one.card === card)
  if (isFirstOfClick && loads.some((call) => click.beganAtMs <= call.atMs && call.atMs <= atMs && isWanted(call.row)))
    return undefined

  return row.status === 'open'
    ? `outdated-sent: ${describeRequest(request)} was sent, but the invoice had ${row.paymentMethod} ${row.amount}`
    : `closed-sent: ${describeRequest(request)} was sent, but the invoice was ${row.status}`
}

/** Once an attempt may have worked, its key is sent with another body only if a search can show that it has not. */
function checkBody(world: World, request: InvoiceRequest, earlier: InvoiceRequest[]): string | undefined {
  const others = earlier.filter(({ key, body }) => key === request.key && body !== request.body)
  if (others.length === 0) return undefined

  const doubtful = others.find((one) => !wasTurnedAway(one))
  if (!doubtful) return world.count('key reused after attempts without effect')

  const hasRow = world.api.payments.some((payment) => others.some((one) => one === payment.request))
  if (world.plan.setting.search !== 'none' && !hasRow) return world.count('key reused after a search')
  if (isLateChange(world, request)) return world.count('key reused for a late change')
  return `second-body: ${describeRequest(request)} follows ${describeRequest(doubtful)}`
}

/** A declined card gets a new key only after the invoice has had another card, a new `mayRetryAt`, or support's retry. */
function checkDeclinedCard(world: World, request: InvoiceRequest, earlier: InvoiceRequest[]): string | undefined {
  const { atMs, card, invoice, key } = request
  if (earlier.some((one) => one.key === key && one.card === card)) return undefined

  const decline = world.api.payments.findLast(
    ({ request: one, status, endedAtMs = Infinity }) =>
      one.invoice === invoice && one.card === card && status === 'declined' && endedAtMs < atMs,
  )
  if (!decline) return undefined

  // A key may have been declined several times. Its first decline is the earliest that billonce can have stored.
  const declines = world.api.payments.filter((one) => one.request.key === decline.request.key)
  const declinedAtMs = Math.min(...declines.map(({ endedAtMs = Infinity }) => endedAtMs))
  const rows = world.table.versions.filter((one) => one.invoice === invoice && one.atMs <= atMs)
  const allow = (why: string): undefined => world.count(`declined card sent after ${why}`)

  if (rows.some(({ row }) => (row.mayRetryAtMs ?? 0) >= declinedAtMs)) return allow('mayRetryAt')
  if (rows.some((one) => one.atMs >= declinedAtMs && one.row.paymentMethod !== card)) return allow('another card')
  if (earlier.some((one) => one.atMs >= declinedAtMs && one.card !== card && !isToken(one.card)))
    return allow('another card')

  const retries = world.asks.filter((ask) => ask.kind === 'retry' && ask.invoice === invoice)
  if (retries.some(({ beganAtMs }) => declinedAtMs <= beganAtMs && beganAtMs <= atMs)) return allow('a retry')
  if (!declines.some(wasLearned)) return allow('a decline that no worker has learned of')

  // A look-up's decline does not count while the request may still be running, and support has decided in that time.
  const isDecided = world.support.decisions.some(
    (one) => one.key === decline.request.key && one.atMs < decline.request.atMs + 5 * 60_000,
  )
  if (isDecided && declines.every((one) => one.request.fault === 'response-lost'))
    return allow("support's decision about a lost response")

  return `declined-sent: ${describeRequest(request)} was sent after the decline ${decline.id}`
}

/**
 * A saved card is sent only after a job or support's retry, and a token only after a click. An earlier job no longer
 * counts once support has recorded "not applied", the charge has expired, or the customer has tried the checkout.
 */
function checkWasAsked(world: World, request: InvoiceRequest, earlier: InvoiceRequest[]): string | undefined {
  const { atMs, card, invoice } = request
  const { alerts, decisions } = world.support

  const stopsAtMs = [
    ...decisions.filter((one) => one.invoice === invoice).map((one) => one.atMs),
    ...alerts.filter((one) => one.operationId === invoice && one.reason === 'expired').map((one) => one.sinceMs),
    ...earlier
      .filter((one) => isToken(one.card) && !earlier.some((other) => other.card === one.card && other.atMs < one.atMs))
      .map((one) => one.atMs),
  ]
  const stopAtMs = isToken(card) ? 0 : Math.max(0, ...stopsAtMs.filter((one) => one < atMs))

  const asks = world.asks.filter((ask) => ask.invoice === invoice && (ask.kind === 'click') === isToken(card))
  const wasAsked = asks.some((ask) => ask.beganAtMs <= atMs && ask.endedAtMs + JOURNAL_CALLS_MS >= stopAtMs)
  return wasAsked ? undefined : `unasked: ${describeRequest(request)} was sent, but no job, retry or click had asked`
}

/** Cards pay an invoice at most once. A payment that the invoice does not show is named in an alert. */
function checkPayments({ api, support, table }: World, id: string): string[] {
  const { status, paymentId, paidOutside } = table.get(id)
  const payments = api.payments.filter(
    ({ request, status: one }) => request.invoice === id && ['paid', 'refunded'].includes(one),
  )
  if (payments.length > 1) return [`charged-twice: ${id} has ${payments.map((one) => one.id).join(' and ')}`]

  const alerts = support.alerts.filter(({ reason }) => reason === 'not-owed' || reason === 'paid-twice')
  const named = alerts.flatMap(({ detail }) => detail.split(', '))
  return payments
    .filter((payment) => !(status === 'paid' && paymentId === payment.id) && !named.includes(payment.id))
    .map(
      (payment) =>
        `${paidOutside ? 'paid-twice' : 'payment-unnoticed'}: no alert names ${payment.id}, and ${id} is ${paidOutside ? `paid by ${paidOutside}` : status}`,
    )
}

/** `onPaid` runs if, and only if, a payment at the invoice's price has paid the invoice. */
function checkShipping({ api, support, table }: World, id: string): string[] {
  const runs = table.calls.filter(({ name, invoice }) => name === 'onPaid' && invoice === id)
  const wrong = runs.filter(({ row, paymentId, amount }) => {
    const payment = api.payments.find((one) => one.id === paymentId && one.request.invoice === id)
    const isPaid = payment?.status === 'paid' && row.status === 'paid' && row.paymentId === paymentId
    return !isPaid || payment.request.amount !== row.amount || amount !== row.amount
  })
  if (wrong[0]) return [`wrong-onPaid: it ran with ${wrong[0].paymentId} for ${JSON.stringify(wrong[0].row)}`]

  // After `not-owed`, the printed step has support ship the order.
  const { status, paymentId } = table.get(id)
  const isMissing = status === 'paid' && paymentId !== null && runs.length === 0 && !support.shipped.has(paymentId)
  return isMissing ? [`missing-onPaid: ${paymentId} has paid ${id}`] : []
}

/** Once the shop has come to rest, a person knows of each invoice that is still open although its job has run. */
export function findUntold(world: World, alerts: readonly EntryAlert[]): string[] {
  return world.table.ids.flatMap((id) => {
    const hasJob = world.asks.some(({ kind, invoice }) => kind === 'job' && invoice === id)
    if (world.table.get(id).status !== 'open' || !hasJob) return []

    const how = findHowTold(world, id, alerts)
    if (how) world.count(`open, told by ${how}`)
    return how ? [] : [`untold: ${id} is open, and nobody knows`]
  })
}

function findHowTold(world: World, id: string, alerts: readonly EntryAlert[]): string | undefined {
  const { api, asks, failingJobs, support, table } = world
  if (support.handBills.some(({ operationId }) => operationId === id)) return 'a bill by hand'
  if (alerts.some(({ operationId }) => operationId === id)) return 'an alert'
  if ([...failingJobs].some(({ invoice }) => invoice === id)) return 'a failing job'

  const calls = table.calls.filter(({ invoice }) => invoice === id)
  const payments = api.payments.filter(({ request }) => request.invoice === id)
  const last = payments.at(-1)
  if (last?.status === 'paid') return undefined
  if (last?.status === 'processing') return 'an open debit'

  const hasLink = calls.some(({ name, paymentId }) => name === 'onActionRequired' && paymentId === last?.id)
  if (last?.status === 'requires_action' && hasLink) return 'onActionRequired'
  // The customer has its link, and it raises `action-required` only after three days.
  if (last?.status === 'requires_action' && isToken(last.request.card)) return 'the checkout'

  const lastJobAtMs = asks.findLast(({ kind, invoice }) => kind === 'job' && invoice === id)!.beganAtMs

  // An old `onDeclined` does not count for a later payment, or for a card that the customer has given with a job.
  const mayRetryAtMs = table.versions.findLast((one) => one.invoice === id && one.atMs <= lastJobAtMs)!.row.mayRetryAtMs
  const hasCard = table.versions.findLast((one) => one.invoice === id && one.atMs <= lastJobAtMs)!.row.paymentMethod
  const lastOwn = payments.findLast(({ request }) => !isToken(request.card))
  const sinceMs = Math.max(lastOwn?.createdAtMs ?? 0, (hasCard && mayRetryAtMs) || 0)
  return calls.some(({ name, atMs }) => name === 'onDeclined' && atMs >= sinceMs) ? 'onDeclined' : undefined
}
