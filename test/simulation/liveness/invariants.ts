/**
 * Every write that was accepted gets billed, or raises an alert for a reason that the history explains. The rules use
 * only the documented limits and the history, and none of the client's code.
 */
import { DAY_MS, HOUR_MS, MINUTE_MS } from './plan.ts'
import type { Period, World, Write } from './world.ts'

/** How often the cron job or the timer calls `resume()`. */
export const RUN_EVERY_MS: number = 10 * MINUTE_MS
/** The documented defaults. */
const CONCURRENCY = 8
const SEND_CHARGE_BEFORE_MS = HOUR_MS
const WINDOW_MARGIN_MS = HOUR_MS
/** How long `start()` may need after an outage: its longest delay, a lease, and the recovery. */
const MAX_RECOVERY_MS = 10 * MINUTE_MS
const MAX_DELAY_MS = 5 * MINUTE_MS
/** By then, the backoff may have reached its maximum. */
const LONG_OUTAGE_MS = 20 * MINUTE_MS
/** "Many" failing writes, in the limits of docs/backlogs.md. */
const MANY = 20
/** The longest delay of `start()`, and the timeout of an attempt. */
const HANGING_TURN_MS = 5.5 * MINUTE_MS

/** @returns one sentence per violation; the words before the colon name the invariant */
export function findViolations(world: World): string[] {
  return [
    ...[...world.writes.values()].flatMap((write) => checkWrite(world, write) ?? []),
    ...checkDelays(world),
    ...checkPasses(world),
    ...checkOutages(world),
    ...checkCalls(world),
  ]
}

/**
 * How long everything has to work until every waiting write is sent: `usualMs`, or `atWorstMs` on a device whose probe
 * cannot show that the network works again. That device risks one write a day.
 */
export function getMaxDelayMs({ plan, writes, periods }: World): { usualMs: number; atWorstMs: number } {
  const { cut, platform, runner, signsBody, tenants } = plan.setting
  // A kill loses the responses to the requests in flight, and each tenant has its own.
  const perPass = Math.max(4, 20 - CONCURRENCY * tenants)
  // Tenants take turns, and one with bad writes uses its turns in every pass.
  const all = [...writes.values()]
  const bad = all.filter(({ poison }) => typeof poison === 'number')
  const shares = Math.min(tenants, 1 + new Set(bad.map(({ tenant }) => tenant)).size)
  const turns = Math.max(all.length, shares * (all.length - bad.length))
  const passes = 3 + (cut ? Math.ceil(turns / perPass) : 0)
  // If an outage responds as the bad writes do, nothing shows its end. Then each write is retried once an hour.
  const isMasked = periods.some(({ network }) => network === 500 || network === 504) && bad.length > 0
  // Many 502s or 504s from an outage's backlog look like a server that is still overloaded, so each renews the backoff.
  const outages = periods.filter(({ network, credentials }) => network !== 'up' || credentials !== 'valid')
  const gateways = bad.filter(
    ({ poison, calledAtMs }) =>
      poison !== 500 && outages.some(({ fromMs, untilMs }) => calledAtMs >= fromMs && calledAtMs < untilMs),
  ).length
  const overloadMs = gateways >= MANY ? gateways * MAX_DELAY_MS : 0
  // After an outage of 20 minutes or more, the writes test the server in turn, those that have waited longest first. One
  // that hangs, or an older one that is reset, renews the backoff.
  const long = periods.findLast(
    ({ network, fromMs, untilMs }) => network !== 'up' && untilMs - fromMs >= LONG_OUTAGE_MS,
  )
  const hanging = all.filter(
    ({ poison, calledAtMs }) => long && (poison === 'hang' || (poison === 'reset' && calledAtMs < long.fromMs)),
  )
  const hangingMs = hanging.length * HANGING_TURN_MS
  const recoveryMs = MAX_RECOVERY_MS + (isMasked ? HOUR_MS : 0) + hangingMs + overloadMs
  const usualMs = runner === 'start' ? recoveryMs : passes * RUN_EVERY_MS
  const isBlind = platform === 'device' && signsBody
  return { usualMs, atWorstMs: isBlind ? DAY_MS + usualMs : usualMs }
}

export function looksLikeDeadNetwork({ poison }: Write): boolean {
  return poison === 'reset' || poison === 'hang' || poison === 504
}

/**
 * A bad write costs only itself. While everything else works, `start()` bills 99 % of the good writes within a minute,
 * and all within five. With local IDs, a write that gets no response may hold the others for six.
 */
function checkDelays({ plan, writes, periods, line }: World): string[] {
  const { operationIds, platform, runner, signsBody } = plan.setting
  if (runner !== 'start' || (platform === 'device' && signsBody)) return []
  const faults = periods.filter(
    ({ network, credentials, journalMs, isRunning, fromMs, untilMs }) =>
      fromMs < untilMs && (network !== 'up' || credentials !== 'valid' || journalMs > 0 || !isRunning),
  )
  const all = [...writes.values()]
  const hasBadBacklog = plan.steps.some((step) => step.do === 'write' && step.poison && step.count >= MANY)
  const slowed = findSlowedWrites(all, operationIds === 'local')
  const delays = all.flatMap((write) => {
    const { poison, calledAtMs, billedAtMs, entry } = write
    const untilMs = Math.min(billedAtMs ?? line.nowMs, calledAtMs + 7 * MINUTE_MS)
    const metFault = faults.some((fault) => fault.fromMs < untilMs && fault.untilMs + MAX_RECOVERY_MS > calledAtMs)
    // After an error by chance, a retry waits behind those of a backlog of bad writes. Without a key, that error is the end.
    const isBehindBacklog = hasBadBacklog && (entry?.attemptsBegun ?? 0) > 1
    if (poison || metFault || isBehindBacklog || entry?.state === 'unknown') return []
    return [{ ms: untilMs - calledAtMs, isSlowed: slowed.has(write) }]
  })
  const mayBeHeld = operationIds === 'local' && all.some(({ poison }) => poison === 'reset' || poison === 'hang')
  const maxMinutes = mayBeHeld ? 6 : 5
  const slow = delays.filter(({ ms, isSlowed }) => ms > MINUTE_MS && !isSlowed).length
  const late = delays.filter(({ ms }) => ms > maxMinutes * MINUTE_MS).length
  // One write in a hundred says nothing about a handful.
  const isSlow = delays.length >= 100 && slow > delays.length / 100
  if (!isSlow && late === 0) return []
  return [`Delayed: of ${delays.length} good writes, ${slow} took over a minute, ${late} over ${maxMinutes}.`]
}

/**
 * The writes that may take over a minute: those of the first minute after many failing writes in a row, and with local
 * IDs those that are held after four in a row have got no response.
 */
function findSlowedWrites(all: readonly Write[], hasLocalIds: boolean): Set<Write> {
  const slowed = new Set<Write>()
  let failing = 0
  let unanswered = 0
  let untilMs = 0
  for (const write of all) {
    const { poison, calledAtMs } = write
    failing = poison ? failing + 1 : 0
    unanswered = poison === 'reset' || poison === 'hang' ? unanswered + 1 : 0
    if (failing >= MANY) untilMs = Math.max(untilMs, calledAtMs + MINUTE_MS)
    if (hasLocalIds && unanswered >= 4) untilMs = calledAtMs + MAX_DELAY_MS
    if (calledAtMs < untilMs) slowed.add(write)
  }
  return slowed
}

function checkWrite(world: World, write: Write): string | undefined {
  const { id, entry, billed } = write
  if (billed > 1) return `Double effect: ${id} was billed ${billed} times.`
  if (write.error) return `Call failed: ${id} threw ${String(Object(write.error).message)}`
  // The process died before it stored the write, so the call never resolved.
  if (!entry) return billed > 0 ? `No entry: ${id} was billed.` : undefined
  if (entry.state === 'succeeded') return billed === 0 ? `False record: ${id} succeeded without effect.` : undefined
  const state = `${entry.state}, ${'reason' in entry ? entry.reason : 'by' in entry ? entry.by : ''}`
  if (entry.state === 'canceled' && billed > 0) return `False record: ${id} is canceled, and was billed.`
  if (!world.alerts.some((alert) => 'key' in alert && alert.key === entry.key))
    return `Silent loss: ${id} is ${state}, and raises no alert.`
  if (write.poison || isCutOffAgain(world, write)) return undefined
  if (entry.state === 'pending' || entry.state === 'sending') return `Starved: ${id} is still ${state}.`
  return isExplained(world, write) ? undefined : `Given up: ${id} is ${state}, although the server would have taken it.`
}

/** Whether the write was billed and resent, but the host has killed the cron job before each response. */
function isCutOffAgain({ plan, requests }: World, write: Write): boolean {
  const { billedAtMs = Infinity, entry } = write
  const isCutOff = plan.setting.cut?.by.startsWith('kill') && entry?.state === 'sending' && entry.reason === 'in-flight'
  return isCutOff === true && requests.some((sent) => sent.write === write && sent.atMs > billedAtMs)
}

/** Whether the history left no chance to deliver the write. */
function isExplained(world: World, write: Write): boolean {
  const { keyRetentionMs, platform, runner } = world.plan.setting
  const { calledAtMs, uncertainSinceMs } = write
  // Without a key, one unclear attempt is the end. `checkOutages` limits how many writes that may hit.
  if (keyRetentionMs === 0 && uncertainSinceMs !== undefined) return true

  const { usualMs, atWorstMs } = getMaxDelayMs(world)
  const hasResets = [...world.writes.values()].some(looksLikeDeadNetwork)
  /** Whether the network was in one of these states for long enough, with credentials and a running process. */
  const hadChance = (untilMs: number, networks: readonly Period['network'][], neededMs = atWorstMs): boolean => {
    const isGood = ({ network, credentials, isRunning }: Period): boolean =>
      isRunning && networks.includes(network) && (credentials === 'valid' || write.tenant > 0)
    let sinceMs = calledAtMs
    for (const period of world.periods) {
      const endMs = Math.min(period.untilMs, untilMs)
      if (endMs <= Math.max(period.fromMs, calledAtMs)) continue
      if (!isGood(period)) sinceMs = endMs
      if (endMs - sinceMs >= neededMs) return true
    }
    // Even a paused device attempts one write before a deadline. That one may be the write that is always reset.
    return untilMs <= world.line.nowMs && untilMs - sinceMs >= usualMs + 10 * MINUTE_MS && !hasResets
  }
  let deadlineMs = getKeyExpiryMs(world, write)
  if (write.kind === 'charge' && uncertainSinceMs === undefined) {
    // An attempt that was certainly not sent extends `sendBeforeMs` to the length of the key window.
    const sendBeforeMs = calledAtMs + SEND_CHARGE_BEFORE_MS
    // `start()` may put that attempt off until shortly before the deadline.
    const neededMs = runner === 'start' ? Infinity : atWorstMs
    const isExtended = platform === 'server' && hadChance(sendBeforeMs, ['refused'], neededMs)
    deadlineMs = Math.min(deadlineMs, isExtended ? calledAtMs + getWindowMs(world) : sendBeforeMs)
  }
  return deadlineMs <= world.line.nowMs && !hadChance(deadlineMs, ['up'])
}

function getWindowMs({ plan }: World): number {
  return (plan.setting.keyRetentionMs || DAY_MS) - WINDOW_MARGIN_MS
}

function getKeyExpiryMs(world: World, { calledAtMs, uncertainSinceMs = Infinity }: Write): number {
  return (world.plan.setting.operationIds === 'shared' ? calledAtMs : uncertainSinceMs) + getWindowMs(world)
}

/** A pass is fair, keeps its time limit, and reads each entry a few times at most. */
function checkPasses(world: World): string[] {
  const { cut, runner } = world.plan.setting
  const broken: string[] = []
  for (const [index, { process, beganAtMs, due, before, end, error }] of world.passes.entries()) {
    const title = `pass ${index + 1}, by ${process.name},`
    if (error) broken.push(`Pass failed: ${title} threw ${String(Object(error).message)}`)
    const untilMs = end?.atMs ?? beganAtMs + RUN_EVERY_MS
    if (end && (cut?.by === 'time-limit' || cut?.by === 'signal') && untilMs - beganAtMs > cut.limit + 1500)
      broken.push(`Overran: ${title} took ${untilMs - beganAtMs} ms, with a limit of ${cut.limit}.`)
    // A long-lived process also sends and reads for its calls.
    if (runner !== 'cron') continue
    const rows = (end ?? process).rows - before.rows
    const requests = (end ?? process).requests - before.requests
    // A pass polls an entry that another process has leased.
    const isAlone = [...world.writes.values()].every(
      (write) => due.includes(write) || write.calledAtMs > untilMs || write.calledAtMs < beganAtMs - 2 * MINUTE_MS,
    )
    if (isAlone && rows > 4 * world.writes.size + 4 * requests)
      broken.push(`Costly pass: ${title} read ${rows} rows for ${requests} requests and ${due.length} entries.`)

    const isHealthy = world.periods.every(
      ({ fromMs, untilMs: endMs, network, credentials }) =>
        fromMs > untilMs || endMs < beganAtMs || (network === 'up' && credentials === 'valid'),
    )
    const sent = world.requests.flatMap(({ from, write }) => (from === process && write) || [])
    const firstRetry = sent.findIndex((write, at) => sent.indexOf(write) < at)
    // Requests that run side by side may overtake each other. A pause may hold back writes that were never sent.
    const late = sent.slice(firstRetry + CONCURRENCY).find((write) => sent.indexOf(write) >= firstRetry + CONCURRENCY)
    if (isHealthy && firstRetry >= 0 && late && due.includes(late) && !sent.some(looksLikeDeadNetwork))
      broken.push(`Unfair: ${title} retried ${sent[firstRetry]?.id} long before it tried ${late.id}.`)
  }
  return broken
}

/** During an outage, the number of requests and of writes put at risk depends on its length, not on the backlog. */
function checkOutages(world: World): string[] {
  const { keyRetentionMs, operationIds, platform, runner, tenants } = world.plan.setting
  const broken: string[] = []
  const firstRequests = new Map(world.requests.toReversed().map((sent) => [sent.write, sent]))
  for (const { network, fromMs, untilMs } of world.periods) {
    // A server process knows only of its own failures, so each cron run starts without a pause.
    if (network === 'up' || (platform === 'server' && runner === 'cron')) continue
    const during = world.requests.filter(({ atMs }) => atMs >= fromMs && atMs < untilMs)
    // By then the first failure is recorded, also if it is a timeout.
    const noticedAtMs = (during.find(({ write }) => write)?.atMs ?? Infinity) + MINUTE_MS
    const later = during.filter(({ atMs, write }) => atMs > noticedAtMs && write?.background)
    const durationMs = untilMs - noticedAtMs
    const title = `${Math.round(durationMs / MINUTE_MS)} minutes of a ${network} network`
    const calls = [...world.writes.values()].filter(({ calledAtMs }) => calledAtMs >= fromMs && calledAtMs < untilMs)
    // A 500 or 504 may be the write's own, so each write may be tried for it once.
    const own = network === 500 || network === 504 ? world.writes.size : calls.length
    // Each write may get one last attempt, in the minute before its key expires.
    const lastAttempts = new Set(
      later.flatMap(({ atMs, write }) => (write && atMs >= getKeyExpiryMs(world, write) - MINUTE_MS ? write : [])),
    ).size
    if (runner === 'start' && later.length - lastAttempts > tenants * (30 + Math.max(0, durationMs) / MINUTE_MS) + own)
      broken.push(`Costly outage: ${later.length} requests in ${title}.`)

    // A write with a deadline may be attempted before it ends.
    const hasDeadline = ({ kind }: Write): boolean => kind === 'charge' || operationIds === 'shared'
    // Each tenant notices a dead network by itself, and not from a write that got no response before the outage either.
    const isKnownBad = (write: Write): boolean =>
      (write.poison === 'reset' || write.poison === 'hang') && firstRequests.get(write)!.atMs < fromMs
    const getPausedAtMs = ({ tenant }: Write): number =>
      (during.find(({ write }) => write?.tenant === tenant && !isKnownBad(write))?.atMs ?? Infinity) + MINUTE_MS
    const risked = later.filter(
      (sent) =>
        firstRequests.get(sent.write) === sent && !hasDeadline(sent.write!) && sent.atMs > getPausedAtMs(sent.write!),
    )
    const isAnswered = network === 'portal' || network === 'redirect'
    // Once the key of the uncertain write has expired, another write takes its place.
    const everyMs =
      platform === 'server' ? 5 * MINUTE_MS : Math.min(DAY_MS, (keyRetentionMs || Infinity) - WINDOW_MARGIN_MS)
    const deadlines = keyRetentionMs > 0 ? 0 : [...world.writes.values()].filter(hasDeadline).length
    const allowed = tenants * (1 + Math.ceil(durationMs / everyMs)) + deadlines
    // A server process with no uncertain write to retry lets one through each time.
    const isLimited =
      platform === 'device' ? isAnswered || network !== 'lossy' : keyRetentionMs > 0 && network !== 'refused'
    if (isLimited && typeof network === 'string' && risked.length > Math.max(0, allowed))
      broken.push(`No pause: ${risked.length} new writes were sent in ${title}.`)
  }
  return broken
}

/** A server sends no probe, and a request does not read the backlog. */
function checkCalls({ plan, requests, requestProcesses }: World): string[] {
  if (plan.setting.platform === 'device') return []
  const prober = requests.find(({ write }) => !write)?.from
  const reader = requestProcesses.find(({ olderRows }) => olderRows > CONCURRENCY)
  return [
    ...(prober ? [`Probe: ${prober.name} sent one.`] : []),
    ...(reader ? [`Costly call: ${reader.name} read ${reader.olderRows} rows of older writes.`] : []),
  ]
}
