/**
 * One background run, for `payments.resume()` and `start()`. It stores its progress in each entry, before and after the
 * check, so it may be cut off anywhere: the next run, in any process, goes on with what has waited longest.
 */
import { WAIT_ENDED } from '../../../core/async.ts'
import type { WaitUntil } from '../../../core/client/options.ts'
import type { Journal } from '../../../core/journal/journal.ts'
import type { JournalEntry } from '../../../core/model/entry/entry.ts'
import { HOUR_MS, MINUTE_MS } from '../../../core/util/time.ts'
import type { StripeApi } from '../api/api.ts'
import type { ReportError } from '../events.ts'
import type { CallbackRunner } from '../callbacks/runner.ts'
import type { Checker, CheckResult } from '../checker.ts'
import { isCallbackRecord } from '../order/state.ts'
import { Pacer } from './pacer.ts'
import type { PaymentsResumeSummary } from '../payments.ts'
import { getPollOnlyPriority, getRetryDelayMs, getPriority, readSchedule, withSchedule } from '../schedule.ts'
import type { Priority, Schedule } from '../schedule.ts'

/** How many orders that were declined long ago one run checks. */
const MAX_OLD_DECLINE_CHECKS = 50
/** How long a check that was cut off may run alone. */
const HEAD_START_MS = 3000
/** The longest backoff after a check that was cut off. That is mostly the host's doing, and not the entry's fault. */
const MAX_CUT_OFF_DELAY_MS = HOUR_MS

export interface ResumeContext {
  readonly journal: Journal
  readonly stripe: StripeApi
  readonly checkers: readonly Checker[]
  readonly callbacks: CallbackRunner
  readonly onError: ReportError
  readonly keepAlive: WaitUntil
}

export interface ResumeSettings {
  /** `due`: only what is due. `recent`: also everything else, but old declines in rotation. `all`: no exceptions. */
  readonly checks: 'due' | 'recent' | 'all'
  /** The `since` of `restore`. */
  readonly backupAtMs?: number | undefined
  readonly timeLimitMs?: number | undefined
  readonly signal?: AbortSignal | undefined
}

interface Job extends Priority {
  readonly checker: Checker
  readonly isOldDecline: boolean
  /** Since when it has been failing, if its last check was cut off. */
  readonly cutOffSinceMs: number | undefined
  /** The latest version that this run has seen. */
  entry: JournalEntry
  result?: CheckResult
  /** `rate-limited`: it has failed while Stripe responded with 429, and is repeated after all other jobs. */
  outcome: 'waiting' | 'checked' | 'failed' | 'rate-limited' | 'taken'
}

interface CheckTimes {
  /** When the check began. */
  readonly nowMs: number
  readonly checkedAtMs: number
  /** The value to store if the check fails. */
  readonly failingSinceMs: number
}

const THROWN: CheckResult = { isClear: false, isCallbackDue: false, version: undefined }

export class ResumeRun {
  readonly #context: ResumeContext
  readonly #settings: ResumeSettings
  readonly #ending = new AbortController()
  readonly #jobs: Job[] = []
  /** Results that are stored only once a callback has ended. */
  readonly #recordings: Promise<void>[] = []
  #isListed = false

  constructor(context: ResumeContext, settings: ResumeSettings) {
    this.#context = context
    this.#settings = settings
  }

  /** Whether Stripe gave no clear response to a check. An error that went to `onError` does not count. */
  get hasUnclear(): boolean {
    return this.#jobs.some(({ result }) => result?.isClear === false && result !== THROWN)
  }

  /** Resolves when all work is done, or at once when the time is up or a signal fires. */
  async run(): Promise<PaymentsResumeSummary> {
    const { journal, keepAlive } = this.#context
    const { timeLimitMs, signal } = this.#settings

    const end = (): void => this.#ending.abort(WAIT_ENDED)
    const ended = new Promise((resolve) => this.#ending.signal.addEventListener('abort', resolve))
    const signals = signal ? [signal, journal.closing] : [journal.closing]
    for (const one of signals) one.addEventListener('abort', end)
    if (timeLimitMs === 0 || signals.some(({ aborted }) => aborted)) end()
    const stopTimer = timeLimitMs === undefined ? undefined : journal.clock.timer(timeLimitMs, end)

    const work = this.#work()
    try {
      await Promise.race([work, ended])
    } finally {
      stopTimer?.()
      for (const one of signals) one.removeEventListener('abort', end)
    }

    // Let the steps that are under way store their results. No new step begins.
    if (this.#ending.signal.aborted && !journal.closing.aborted) keepAlive(work.catch(() => {}))

    const count = (...outcomes: Job['outcome'][]): number =>
      this.#jobs.filter(({ outcome }) => outcomes.includes(outcome)).length
    const remaining = count('waiting')
    const isComplete = this.#isListed && remaining === 0
    return { checked: count('checked'), failed: count('failed', 'rate-limited'), remaining, isComplete }
  }

  async #work(): Promise<void> {
    const { journal, stripe, callbacks } = this.#context
    const { signal } = this.#ending
    if (signal.aborted) return

    await callbacks.register()
    await this.#list()

    const maxOldDeclines = this.#settings.checks === 'all' ? Infinity : MAX_OLD_DECLINE_CHECKS
    const sorted = this.#jobs.toSorted((a, b) => a.rank - b.rank || a.waitingSinceMs - b.waitingSinceMs)
    const postponed = new Set(sorted.filter(({ isOldDecline }) => isOldDecline).slice(maxOldDeclines))
    const queue = sorted.filter((job) => !postponed.has(job))

    const pacer = new Pacer(stripe, journal.clock, signal)
    // Give a head start to one check that was cut off. One of many requests would otherwise lose the race against the
    // short ones in every run. If it is cut off again, it keeps its ordinary place.
    const [alone] = queue
      .filter(({ rank, isDue, cutOffSinceMs }) => isDue && cutOffSinceMs !== undefined && rank === queue[0]?.rank)
      .sort((a, b) => Number(a.cutOffSinceMs) - Number(b.cutOffSinceMs))
    const headStartMs = alone && Math.min(HEAD_START_MS, (this.#settings.timeLimitMs ?? Infinity) / 2)
    const ordered = new Set(alone ? [alone, ...queue] : queue)
    await pacer.forEach(ordered, (job) => this.#runJob(job, { hasHeadStart: job === alone }), headStartMs)

    // Repeat the checks that got a 429, for as long as that leaves fewer of them.
    for (let before = Infinity; ;) {
      const rateLimited = queue.filter(({ outcome }) => outcome === 'rate-limited')
      if (rateLimited.length === 0 || rateLimited.length === before) break
      before = rateLimited.length
      await pacer.forEach(rateLimited, (job) => this.#runJob(job, { hasHeadStart: false }))
    }

    // Wait for slow callbacks. A cron job ends when `resume` resolves, and would otherwise interrupt them in every run.
    await Promise.all([callbacks.waitUntilIdle(), ...this.#recordings])
  }

  async #list(): Promise<void> {
    for (const checker of this.#context.checkers) {
      for await (const entry of checker.list()) {
        if (this.#ending.signal.aborted) return

        const nowMs = checker.journal.clock.nowMs()
        const waiting = checker.describe(entry, nowMs)
        if (!waiting) continue

        const schedule = readSchedule(entry, nowMs)
        const isForOthers = waiting.kind === 'callback' && this.#context.callbacks.lacksDueCallback(entry)
        const priority = isForOthers
          ? getPollOnlyPriority(schedule, entry, nowMs)
          : getPriority(schedule, waiting, nowMs)
        const cutOffSinceMs = schedule.isCutOff ? schedule.failingSinceMs : undefined
        const isOldDecline = waiting.kind === 'poll' && waiting.isOldDecline
        if (priority.isDue || this.#settings.checks !== 'due')
          this.#jobs.push({ ...priority, checker, isOldDecline, cutOffSinceMs, entry, outcome: 'waiting' })
      }
    }

    this.#isListed = !this.#ending.signal.aborted
  }

  async #runJob(job: Job, { hasHeadStart }: { hasHeadStart: boolean }): Promise<void> {
    const { stripe, callbacks } = this.#context
    const { checker } = job
    const { clock, closing } = checker.journal
    const { signal } = this.#ending
    const nowMs = clock.nowMs()
    const before = readSchedule(job.entry, nowMs)
    // Keep the times distinct, so that runs in the same millisecond rotate too.
    const checkedAtMs = Math.max(nowMs, before.checkedAtMs + 1)
    const failingSinceMs = before.failingSinceMs ?? nowMs

    // Store the check as failed before it begins. If it kills the process or outlasts the run, the others go first in
    // the next run. Count only up to the previous check, because no run may have tried since.
    const delayMs = Math.min(getDelayMs(job, before.checkedAtMs - failingSinceMs, nowMs), MAX_CUT_OFF_DELAY_MS)
    const begun = { checkedAtMs, failingSinceMs, dueAtMs: nowMs + delayMs, isCutOff: !hasHeadStart }
    // Ignore a failure of this write: a callback may be locking the entry.
    const isWritten = await store(job, begun).catch(() => true)
    const isDueOnly = this.#settings.checks === 'due'
    const isBegunElsewhere = !isWritten && readSchedule(job.entry, clock.nowMs()).checkedAtMs > before.checkedAtMs
    // Leave only a poll to another run. That run's process may lack the callback that is due.
    if (isDueOnly && isBegunElsewhere && checker.describe(job.entry, nowMs)?.kind === 'poll') {
      job.outcome = 'taken'
      return
    }

    const rateLimits = stripe.rateLimitedCount
    const knownUntilMs = isDueOnly && before.failingSinceMs === undefined ? before.checkedAtMs : 0
    const result = await checker
      .check(job.entry, { maySend: () => !signal.aborted, knownUntilMs, backupAtMs: this.#settings.backupAtMs })
      .catch((error: unknown) => {
        this.#report(error, job)
        return THROWN
      })
    job.result = result
    if (closing.aborted || (signal.aborted && !result.isClear)) return
    job.outcome = !result.isClear && stripe.rateLimitedCount > rateLimits ? 'rate-limited' : 'failed'
    const record = async (): Promise<void> => {
      try {
        // A callback that is still running locks the entry, and changes it when it ends.
        if (result.isCallbackDue) await callbacks.waitUntilIdle()
        if (!closing.aborted && (await storeResult(job, { nowMs, checkedAtMs, failingSinceMs }, result)))
          job.outcome = 'checked'
      } catch (error) {
        this.#report(error, job)
      }
    }
    if (result.isCallbackDue) this.#recordings.push(record())
    else await record()
  }

  #report(error: unknown, { entry }: Job): void {
    const { journal, onError } = this.#context
    if (!journal.closing.aborted) onError(error, isCallbackRecord(entry) ? undefined : entry.operationId)
  }
}

/** @returns whether the check has succeeded, and left no work that this process owes */
async function storeResult(job: Job, times: CheckTimes, result: CheckResult): Promise<boolean> {
  const { nowMs, checkedAtMs, failingSinceMs } = times
  job.entry = await job.checker.journal.reread(job.entry)
  const waiting = job.checker.describe(job.entry, nowMs, result.poll)
  if (!waiting) return result.isClear

  if (result.isClear && waiting.kind === 'poll') {
    // If the entry was written after Stripe's response, leave it due.
    if (job.entry.version === result.version) await store(job, { checkedAtMs, dueAtMs: waiting.nextAtMs })
    return true
  }

  if (result.isClear && waiting.kind === 'callback' && !result.isCallbackDue) {
    // Only another process has this callback. Do not make that process wait.
    await store(job, { checkedAtMs, dueAtMs: nowMs })
    return true
  }

  const delayMs = Math.max(MINUTE_MS, getDelayMs(job, nowMs - failingSinceMs, nowMs))
  await store(job, { checkedAtMs, failingSinceMs, dueAtMs: nowMs + delayMs })
  return false
}

function getDelayMs({ checker, entry }: Job, failingMs: number, nowMs: number): number {
  const waiting = checker.describe(entry, nowMs)
  return waiting && failingMs > 0 ? Math.round(getRetryDelayMs(waiting, failingMs, nowMs)) : 0
}

/** @returns `false` if another process wrote first; `job.entry` then holds that process's version */
async function store(job: Job, schedule: Omit<Schedule, 'version'>): Promise<boolean> {
  if (job.checker.canSchedule?.() === false) return true
  const next = withSchedule(job.entry, schedule)
  job.entry = await job.checker.journal.tryChange(job.entry, next)
  return job.entry === next
}
