/**
 * A shop that collects its invoices: workers on one journal, a job queue, a checkout, the billing API and support. It
 * runs a plan step by step. Then the faults end, and support answers alerts until none is left.
 */
import { memoryJournal, setLogger } from 'billonce'
import type { EntryAlert } from 'billonce/admin'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { seeded } from '../../support/seeded.ts'
import type { Disk } from '../journal.ts'
import { describe } from '../plan.ts'
import { Machine, START_MS, Timeline } from '../timeline.ts'
import { CardApi } from './api.ts'
import { findUntold } from './invariants.ts'
import { isOpen, OPEN_STATUSES } from './payment.ts'
import { HOUR_MS, MINUTE_MS } from './plan.ts'
import type { Plan, Step } from './plan.ts'
import { findNeedlessAlerts, findUnbilled } from './search-invariants.ts'
import { Support } from './support.ts'
import { Table } from './table.ts'
import { Worker } from './worker.ts'
import { Writes } from './writes.ts'

/** The delays before a failed job runs again. The last one repeats. */
const JOB_DELAYS_MS = [2000, 15_000, MINUTE_MS, 5 * MINUTE_MS, 20 * MINUTE_MS]
/** The time without faults after which an invoice is paid, or a person is told. A checkout's try is resent for an hour. */
const RECOVERY_MS = 2 * HOUR_MS
/** `start()` checks the status of an old payment only about every four hours. */
const STATUS_CHECK_MS = 5 * HOUR_MS
/** A request may arrive for two minutes, and a worker may send its last one just before the faults end. */
const SECOND_SALE_MS = 30 * MINUTE_MS
const MAX_SUPPORT_ROUNDS = 8

/** One run of a job, one retry by support, or one request from the checkout's page. Only these may start a payment. */
export interface Ask {
  readonly kind: 'job' | 'retry' | 'click'
  readonly invoice: string
  readonly beganAtMs: number
  endedAtMs: number
}

/** A moment at which a write's outcome became `unknown`, with `delivery: 'ended'`. */
export interface Stop {
  readonly key: string
  readonly reason: string
  readonly atMs: number
  /** When the write left that state. */
  endedAtMs: number
}

type Fault = { -readonly [Name in keyof (Step & { do: 'fault' })]: (Step & { do: 'fault' })[Name] }

export class World {
  readonly plan: Plan
  readonly line: Timeline = new Timeline()
  readonly machine: Machine = new Machine(this.line)
  readonly random: () => number
  readonly store: JournalStore = memoryJournal()
  /** The journal as the workers reach it, with latency. */
  readonly disk: Disk
  readonly api: CardApi
  readonly table: Table
  readonly writes: Writes
  readonly support: Support
  /** Every process that has ever run. */
  readonly workers: Worker[] = []
  readonly asks: Ask[] = []
  readonly stops: Stop[] = []
  /** The jobs that have thrown, and that the queue will run again. */
  readonly failingJobs = new Set<{ readonly invoice: string }>()
  faults: Fault[] = []
  /** A log of the history, one line per event. */
  readonly history: string[] = []
  /** The cases that have occurred, for the coverage. */
  readonly happened: string[] = []
  /** The violations that were found each time that the shop had come to rest. */
  readonly brokenAtRest: string[] = []
  /** Whether support has acted, or has found an alert once the shop had come to rest. */
  hasNeededPerson = false
  faultsEndAtMs = Infinity
  /** The alerts that were left after support's last round. */
  lastAlerts: readonly EntryAlert[] = []
  #clicks = 0
  #downUntilMs = 0

  constructor(plan: Plan) {
    this.plan = plan
    this.random = seeded(plan.seed + 1)
    this.disk = { store: this.#addLatency(this.store), bornAtMs: START_MS - 1000 * HOUR_MS, number: 1 }
    this.api = new CardApi(this)
    this.table = new Table(this)
    this.writes = new Writes(this)
    this.support = new Support(this)
  }

  note(text: string): void {
    this.history.push(`${((this.line.nowMs - START_MS) / 1000).toFixed(3).padStart(10)} s  ${text}`)
  }

  /** Returns `undefined`, so that an invariant can allow a case and count it in one statement. */
  count(name: string): undefined {
    this.happened.push(name)
  }

  async play(): Promise<void> {
    // The client's dependencies use global timers.
    const restore = this.line.replaceGlobals(seeded(this.plan.seed + 2))
    // The failures of the application's functions are part of the history.
    setLogger({ warn: () => {}, error: () => {} })

    try {
      for (let who = 0; who < this.plan.setting.workers; who += 1) this.#boot(who)
      for (const step of this.plan.steps) {
        if (step.do !== 'wait') this.#take(step)
        await this.line.pass(step.do === 'wait' || step.do === 'shut-down' ? step.ms : 0)
      }
      await this.#settle()
    } finally {
      setLogger(undefined)
      restore()
    }
  }

  async ask<Result>(kind: Ask['kind'], invoice: string, run: () => Promise<Result>): Promise<Result> {
    const ask = { kind, invoice, beganAtMs: this.line.nowMs, endedAtMs: Infinity }
    this.asks.push(ask)
    try {
      return await run()
    } finally {
      ask.endedAtMs = this.line.nowMs
    }
  }

  /** Runs the invoice's job until it returns, as a job queue does. */
  async runJob(who: number, invoice: string, background: boolean): Promise<void> {
    const job = { invoice }
    const scope = this.table.getScope(invoice)

    await this.repeatUntilDone(who, async (worker, run) => {
      const isConcurrent = this.asks.some((ask) => ask.invoice === invoice && ask.endedAtMs === Infinity)
      if (isConcurrent) this.count('job concurrent')
      this.count(background ? 'job in the background' : 'job in the foreground')

      const collect = () => worker.watch(worker.invoices.collect(worker.getClient(scope), invoice, { background }))
      const outcome = await this.ask('job', invoice, collect).catch((thrown: unknown) => {
        const error = thrown as Error
        this.failingJobs.add(job)
        this.count(`job throws ${error.name}`)
        if (run < JOB_DELAYS_MS.length) worker.note(`the job of ${invoice} throws: ${error.message.slice(0, 160)}`)
        throw error
      })

      this.failingJobs.delete(job)
      worker.note(`the job of ${invoice} returns ${outcome?.status}`)
    })
  }

  /** Runs `work` on one worker after the other, until it returns. */
  async repeatUntilDone(who: number, work: (worker: Worker, run: number) => Promise<unknown>): Promise<void> {
    for (let run = 0; ; run += 1) {
      const hasReturned = await this.#onWorker((who + run) % this.plan.setting.workers, (worker) => work(worker, run))
      if (hasReturned) return

      await this.#sleep(JOB_DELAYS_MS[run] ?? JOB_DELAYS_MS.at(-1)!)
    }
  }

  restartLater({ who }: Worker): void {
    if (who === undefined || this.plan.setting.driver !== 'start') return
    this.line.after(Math.max(3000, this.#downUntilMs - this.line.nowMs), () => this.#boot(who))
  }

  #boot(who: number): void {
    const downMs = this.#downUntilMs - this.line.nowMs
    if (downMs > 0) this.line.after(downMs, () => this.#boot(who))
    else if (this.plan.setting.driver === 'start') new Worker(this, who).billing.start()
    else {
      // The cron runs of the first two workers overlap.
      if (who < 2) void this.#onWorker(who, (worker) => worker.watch(worker.billing.resume()))
      this.line.after(this.plan.setting.cronIntervalMs, () => this.#boot(who))
    }
  }

  /** @returns `false` if the worker is down, or `work` has thrown */
  async #onWorker(who: number, work: (worker: Worker) => Promise<unknown>): Promise<boolean> {
    if (this.line.nowMs < this.#downUntilMs) return false

    const isFresh = this.plan.setting.driver === 'resume'
    const worker = isFresh ? new Worker(this, who) : this.workers.findLast((one) => one.who === who)
    if (!worker?.isAlive) return false

    try {
      await work(worker)
      return true
    } catch {
      return false
    } finally {
      if (isFresh) void worker.billing.close().then(() => (worker.isAlive = false))
    }
  }

  #take(step: Exclude<Step, { do: 'wait' }>): void {
    const { api, line, plan, table, writes } = this
    const invoice = 'what' in step ? table.ids[step.what]! : ''
    this.note(`> ${describe(step)}`)

    switch (step.do) {
      case 'job':
        return void this.runJob(step.who, invoice, step.background)
      case 'call':
        return void writes.call(step.who, plan.setting.writes[step.write]!, step.background)
      case 'cancel':
        return void writes.cancel(
          step.who,
          'write' in step ? plan.setting.writes[step.write]! : writes.ofInvoice(invoice),
        )
      case 'sale':
        return writes.sell(step.who)
      case 'stall':
        return api.index.stall(step)
      case 'change':
        return table.change(invoice, step)
      case 'click':
        return void this.#click(step.who, invoice, step.card)
      case 'authenticate':
        for (const payment of api.payments)
          if (payment.request.invoice === invoice || payment.status === 'processing')
            api.end(payment, step.isPassed ? 'paid' : 'declined')
        return
      case 'set-balance':
        return void api.cardsWithoutFunds[step.hasFunds ? 'delete' : 'add'](step.card)
      case 'api-fault':
        return void api.faults.push(step.how)
      case 'outage':
        api.outage = { ...step, sinceMs: line.nowMs }
        return
      case 'fault':
        return void this.faults.push({ ...step })
      case 'kill':
        for (const worker of this.workers) if (worker.who === step.who) worker.crash()
        return
      case 'shut-down':
        this.#downUntilMs = line.nowMs + step.ms
        for (const worker of this.workers) if (worker.who !== undefined) worker.crash()
        return
      case 'support':
        return void this.support.answerAlerts(step.choice)
    }
  }

  /** The customer pays in the checkout, with a single-use token. The page repeats a request without a clear response. */
  async #click(who: number, invoice: string, card: string): Promise<void> {
    this.#clicks += 1
    const { amount } = this.table.get(invoice)
    const headers = { 'content-type': 'application/json', 'idempotency-key': `click-${this.#clicks}` }
    const body = JSON.stringify({
      operationId: invoice,
      amount,
      currency: 'usd',
      paymentMethod: `${card}:${this.#clicks}`,
    })

    let status = 503
    for (let attempt = 0; attempt < 3 && status >= 500; attempt += 1) {
      if (attempt > 0) await this.#sleep(4000)

      await this.#onWorker(who, async (worker) => {
        const request = new Request('https://shop.test/billing/charges', { method: 'POST', headers, body })
        const routes = worker.getRoutes(this.table.getScope(invoice))
        ;({ status } = await this.ask('click', invoice, () => worker.watch(routes.handle(request))))
        worker.note(`the checkout of ${invoice} responds with ${status}`)
      })
    }
  }

  async #settle(): Promise<void> {
    const { api, line, plan, support } = this
    this.note('— the faults end —')
    this.faults = []
    api.faults = []
    api.outage = undefined
    this.faultsEndAtMs = line.nowMs

    if (plan.setting.quietMs !== null)
      for (const waitMs of [plan.setting.quietMs, SECOND_SALE_MS]) {
        await line.pass(waitMs)
        this.#take({ do: 'sale', who: 0 })
      }

    for (let round = 0; round < MAX_SUPPORT_ROUNDS; round += 1) {
      const needsStatusCheck = api.payments.some(({ request }) => request.card.split(':')[0]! in OPEN_STATUSES)
      // Support does not always come while a cron run is sending.
      await line.pass((needsStatusCheck ? STATUS_CHECK_MS : RECOVERY_MS) + MINUTE_MS)
      this.lastAlerts = await support.listAlerts()
      this.hasNeededPerson ||= this.lastAlerts.length > 0
      this.brokenAtRest.push(...findUntold(this, this.lastAlerts), ...findUnbilled(this, this.lastAlerts))
      if (round === 0) this.brokenAtRest.push(...findNeedlessAlerts(this, this.lastAlerts))

      const waiting = api.payments.filter(isOpen)
      if (this.lastAlerts.length + waiting.length === 0) return

      void support.answerAlerts(plan.seed + round)
      await line.pass(HOUR_MS, () => !support.isBusy)
      for (const payment of waiting) api.end(payment, this.random() < 0.5 ? 'paid' : 'declined')
    }
  }

  #sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.line.after(ms, resolve))
  }

  #recordState(entry: JournalEntry): void {
    const { key, state } = entry
    const { nowMs } = this.line
    const stop = this.stops.find((one) => one.key === key && one.endedAtMs === Infinity)

    if (state === 'unknown' && !stop) this.stops.push({ key, reason: entry.reason, atMs: nowMs, endedAtMs: Infinity })
    if (state === 'unknown' || !stop) return

    stop.endedAtMs = nowMs
    if (entry.evidence.at(-1)?.source === 'look-up')
      this.count(`look-up makes ${entry.notes?.isCollected ? 'invoice' : entry.kind} ${state}`)
  }

  /** Lets other workers act between a worker's read and its write. */
  #addLatency(store: JournalStore): JournalStore {
    const delay = async <Result>(call: () => Promise<Result>): Promise<Result> => {
      await this.#sleep(Math.floor(this.random() * 15))
      const result = await call()
      await this.#sleep(Math.floor(this.random() * 15))
      return result
    }

    const replace = async (entry: JournalEntry): Promise<boolean> => {
      const isReplaced = await store.replace(entry)
      if (isReplaced) this.#recordState(entry)
      return isReplaced
    }

    return {
      ...store,
      insert: (...args) => delay(() => store.insert(...args)),
      replace: (entry) => delay(() => replace(entry)),
      get: (...args) => delay(() => store.get(...args)),
      history: (...args) => delay(() => store.history(...args)),
    }
  }
}
