/**
 * Plays a plan against the fake billing API, in virtual time. Then the faults stop, and only `start()` or `resume()`
 * runs: no person, webhook or look-up helps. It records what happened, and invariants.ts judges the record.
 */
import { memoryJournal } from 'billonce'
import { findAlerts } from 'billonce/admin'
import type { Alert } from 'billonce/admin'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { createFakeApi } from 'billonce/testing'
import type { FakeApi } from 'billonce/testing'
import { seeded } from '../../support/seeded.ts'
import { describe } from '../plan.ts'
import { START_MS, Timeline } from '../timeline.ts'
import { getMaxDelayMs, getRunEveryMs, looksLikeDeadNetwork } from './invariants.ts'
import { DAY_MS, HEALTHY, MINUTE_MS } from './plan.ts'
import type { Conditions, FlowStep, Plan, WriteStep } from './plan.ts'
import { Process } from './process.ts'
import { RateLimiter } from './rate-limiter.ts'

/** How long a serverless host keeps a process that has served a request. */
const REQUEST_LIFETIME_MS = 30_000
/** How much longer than its bound the journal may take to drain. It is far above any delay that chance can cause. */
const DRAIN_MARGIN_MS = 2 * DAY_MS

export interface Write extends WriteStep {
  readonly id: string
  readonly calledAtMs: number
  /** What the call threw. */
  error?: unknown
  /** The entry, as last stored. */
  entry?: JournalEntry
  /** Since when the journal has said, without a break, that an attempt may have had an effect. */
  uncertainSinceMs?: number | undefined
  billed: number
  billedAtMs?: number
  /** When its delivery ended, with any result. */
  endedAtMs?: number
}

export interface SentRequest {
  readonly from: Process
  readonly atMs: number
  /** The journal rows that the sender had read by then. */
  readonly rows: number
  /** `undefined` for a probe. */
  readonly write: Write | undefined
}

/** One call of `resume()`. */
export interface Pass {
  readonly process: Process
  readonly beganAtMs: number
  /** The entries that were waiting at its start, and that no process had leased. */
  readonly due: readonly Write[]
  readonly before: { readonly rows: number; readonly requests: number }
  end?: { readonly atMs: number; readonly rows: number; readonly requests: number }
  error?: unknown
}

export interface Period extends Conditions {
  readonly fromMs: number
  untilMs: number
}

export class World {
  readonly plan: Plan
  readonly line: Timeline = new Timeline()
  readonly history: string[] = []
  readonly writes: Map<string, Write> = new Map()
  readonly requests: SentRequest[] = []
  readonly passes: Pass[] = []
  readonly periods: Period[] = [{ ...HEALTHY, isRunning: false, fromMs: START_MS, untilMs: Infinity }]
  /** The processes that only served a request, with no `start()` or `resume()`. */
  readonly requestProcesses: Process[] = []
  readonly store: JournalStore = Object.assign(memoryJournal(), { knowsSinceMs: async () => 0 })
  alerts: readonly Alert[] = []
  readonly #api: FakeApi
  readonly #random: () => number
  /** Requests do not draw from this generator, so a change of scheduling leaves the same writes bad. */
  readonly #poisonRandom: () => number
  /** Each write has its own amount or quantity, which identifies it even in a request without a key. */
  readonly #byAmount = new Map<number, Write>()
  readonly #processes: Process[] = []
  /** The long-lived processes. */
  #workers: Process[] = []
  readonly #limiter: RateLimiter
  #stopTimer: (() => void) | undefined

  constructor(plan: Plan) {
    this.plan = plan
    this.#limiter = new RateLimiter(plan.setting)
    this.#random = seeded(plan.seed + 1)
    this.#poisonRandom = seeded(plan.seed + 3)
    this.#api = createFakeApi({
      keyRetentionMs: plan.setting.keyRetentionMs || 1,
      requiresKey: false,
      accounts: ({ headers }) => headers.get('authorization')?.match(/^org_\d/)?.[0],
    })
  }

  get now(): Period {
    return this.periods.at(-1)!
  }

  async play(): Promise<void> {
    const restore = this.line.replaceGlobals(seeded(this.plan.seed + 2))
    if (this.plan.setting.platform === 'device') Reflect.set(globalThis, 'location', new URL('https://app.test'))
    try {
      this.#set({ isRunning: true })
      for (const step of this.plan.steps) {
        if (step.do !== 'wait') this.#note(describe(step))
        if (step.do === 'write') this.#write(step)
        if (step.do === 'flow') await this.#flow(step)
        if (step.do === 'set') this.#set(step)
        await this.line.pass(step.do === 'wait' ? step.ms : 0)
      }
      await this.#end()
    } finally {
      Reflect.deleteProperty(globalThis, 'location')
      restore()
    }
  }

  sleep(ms: number): Promise<void> {
    return new Promise((resolve) => this.line.after(ms, resolve))
  }

  recordStored(by: Process, entry: JournalEntry): void {
    const write = this.writes.get(entry.operationId)!
    write.entry = entry
    if (!isOpen(write)) write.endedAtMs ??= this.line.nowMs
    if (entry.state === 'sending') write.uncertainSinceMs ??= this.line.nowMs
    if (entry.state === 'pending') write.uncertainSinceMs = undefined
    if (entry.state === 'unknown') this.#note(`${by.name}: ${write.id} is unknown, ${entry.reason}`)
    if (entry.state === 'canceled') this.#note(`${by.name}: ${write.id} is canceled, ${entry.by}`)
  }

  /** The network, and the server behind it. A blocked request fails in the sender's own `fetch`. */
  async send(from: Process, url: string, init: RequestInit, isBlocked: boolean): Promise<Response> {
    const { method = 'GET', signal } = init
    const body = typeof init.body === 'string' ? init.body : ''
    const write = this.#byAmount.get(Number(/"(?:amount|quantity)":"?(\d+)/.exec(body)?.[1]))
    this.requests.push({ from, atMs: this.line.nowMs, rows: from.rows, write })
    const { network, brokenRoute } = this.now
    this.#note(`${from.name}: ${method} ${write?.id ?? 'probe'}, ${isBlocked ? 'blocked' : network}`)
    const failure = new TypeError('fetch failed')
    if (isBlocked) throw failure
    const poison = network === 'up' || network === 'lossy' ? write?.poison : undefined
    const isSilent = network === 'silent' || poison === 'hang'
    if (isSilent) await new Promise((resolve) => signal?.addEventListener('abort', resolve))
    else await this.sleep(20 + Math.floor(this.#random() * 60))
    if (isSilent || network === 'refused' || poison === 'reset') throw failure
    if (network === 'portal') return new Response('Welcome', { headers: { 'content-type': 'text/html' } })
    if (network === 'redirect') return new Response(null, { status: 302, headers: { location: '/login' } })
    // The writes of one burst are one customer's.
    const rejection = write && this.#limiter.check(write.calledAtMs, this.line.nowMs)
    if (rejection) return rejection
    const { effects } = this.#api.ledger
    const before = effects.length
    const byChance = this.#random() < this.now.errorRate && [500, 502, 504][Math.floor(this.#random() * 3)]
    const byRoute = write && write.kind === brokenRoute && 502
    const status = [network, byRoute, poison, byChance].find((fault) => typeof fault === 'number')
    const reply = status
      ? { status, headers: {}, body: '' }
      : await this.#api.handle({ method, url, headers: new Headers(init.headers), body })
    if (write) write.billed += this.#api.ledger.effects.length - before
    if (write?.billed) write.billedAtMs ??= this.line.nowMs
    if (network === 'lossy' || signal?.aborted || !('status' in reply)) throw failure
    return new Response(reply.body, reply)
  }

  #note(text: string): void {
    this.history.push(`${((this.line.nowMs - START_MS) / MINUTE_MS).toFixed(2).padStart(9)} min  ${text}`)
  }

  #launch(role: string, isCut = false): Process {
    const process = new Process(this, `${role}-${this.#processes.length}`, isCut)
    this.#processes.push(process)
    return process
  }

  #set(changes: Partial<Conditions>): void {
    const before = this.now
    this.periods.push({ ...before, ...changes, fromMs: this.line.nowMs })
    before.untilMs = this.line.nowMs
    if (before.isRunning === this.now.isRunning) return
    const { runner, workers = 1 } = this.plan.setting
    if (this.now.isRunning) {
      if (runner !== 'cron') this.#workers = Array.from({ length: workers }, () => this.#launch('worker'))
      if (runner === 'start') for (const worker of this.#workers) worker.billing.start()
      else this.#scheduleRun()
    } else {
      this.#stopTimer?.()
      for (const process of this.#processes) process.kill()
      this.#workers = []
    }
  }

  #scheduleRun(): void {
    this.#stopTimer = this.line.after(getRunEveryMs(this.plan), () => {
      this.#scheduleRun()
      void this.#run()
    })
  }

  async #run(): Promise<void> {
    const { cut } = this.plan.setting
    const { nowMs } = this.line
    const [worker] = this.#workers
    const process = worker ?? this.#launch('cron', true)
    const due = [...this.writes.values()].filter((write) => isOpen(write) && (write.entry?.claim?.untilMs ?? 0) < nowMs)
    const pass: Pass = { process, beganAtMs: nowMs, due, before: { rows: process.rows, requests: process.requests } }
    this.passes.push(pass)
    this.#note(`${process.name}: resume() with ${due.length} due`)
    const abort = new AbortController()
    if (cut?.by === 'signal') this.line.after(cut.limit, () => abort.abort())
    // A host does not let a cron run overlap the next one.
    if (!worker)
      this.line.after(cut?.by === 'kill-after-ms' ? cut.limit : getRunEveryMs(this.plan) - 1, () => process.kill())
    const timeLimitMs = cut?.by === 'time-limit' ? cut.limit : undefined
    try {
      await process.billing.resume({ timeLimitMs, signal: cut?.by === 'signal' ? abort.signal : undefined })
    } catch (error) {
      if (process.isAlive && !abort.signal.aborted) pass.error = error
    }
    if (process.isAlive) pass.end = { atMs: this.line.nowMs, rows: process.rows, requests: process.requests }
    if (process !== worker) process.kill()
  }

  async #flow({ ms, everyMs, background, badShare, poison, customers, burst = 1 }: FlowStep): Promise<void> {
    for (let passedMs = 0; passedMs < ms; passedMs += everyMs) {
      const isBad = this.#poisonRandom() < badShare
      this.#write({
        do: 'write',
        count: burst,
        kind: 'usage',
        tenant: 0,
        background,
        customers,
        poison: isBad ? poison : undefined,
      })
      await this.line.pass(everyMs)
    }
  }

  #write(step: WriteStep): void {
    const worker = this.#workers[this.writes.size % this.#workers.length]
    const process = worker ?? this.#launch('request')
    if (!worker) {
      this.requestProcesses.push(process)
      this.line.after(REQUEST_LIFETIME_MS, () => process.kill())
    }
    for (let count = 0; count < step.count; count += 1) {
      const id = `${step.poison ? 'poison' : step.kind}-${this.writes.size}`
      const write: Write = { ...step, id, calledAtMs: this.line.nowMs, billed: 0 }
      this.writes.set(id, write)
      const amount = this.writes.size
      this.#byAmount.set(amount, write)
      const customer = step.customers ? `${step.poison ? 'bad' : 'good'}-${amount % step.customers}` : id
      const client = process.client(step.poison === 'no-credentials' ? 10 + this.writes.size : step.tenant)
      const options = { operationId: id, background: step.background }
      const call =
        step.kind === 'usage'
          ? client.recordUsage({ meter: 'exports', quantity: amount, customer }, options)
          : client.charge({ amount, currency: 'eur', customer }, options)
      call.catch((error: unknown) => {
        if (process.isAlive) write.error = error
      })
    }
  }

  async #end(): Promise<void> {
    this.#note('— the faults end —')
    this.#set(HEALTHY)
    const { usualMs, atWorstMs } = getMaxDelayMs(this)
    const isWaiting = (): boolean => [...this.writes.values()].some((write) => !write.poison && isOpen(write))
    const run = async (ms: number): Promise<void> => {
      const untilMs = this.line.nowMs + ms
      do await this.line.pass(MINUTE_MS)
      while (this.line.nowMs < untilMs && isWaiting())
    }
    await run(atWorstMs)
    // A device whose probes never get a response cannot tell a healthy server from dead Wi-Fi. It risks one write every
    // ten days, which may be one that is always reset.
    const { platform, signsBody } = this.plan.setting
    const resets = [...this.writes.values()].filter(looksLikeDeadNetwork).length
    for (let turn = 0; platform === 'device' && signsBody && turn <= resets && isWaiting(); turn += 1) {
      this.#set({ isRunning: false })
      await this.line.pass(10 * DAY_MS)
      this.#set(HEALTHY)
      await run(usualMs)
    }
    if (isWaiting()) await run(DRAIN_MARGIN_MS)
    this.#set({ isRunning: false })
    this.now.untilMs = this.line.nowMs
    const [alerts] = await Promise.all([findAlerts(this.store, { olderThanMs: 0 }), this.line.pass(MINUTE_MS)])
    this.alerts = alerts
  }
}

function isOpen({ entry }: Write): boolean {
  return entry?.state === 'pending' || entry?.state === 'sending'
}
