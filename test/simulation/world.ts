/**
 * The whole simulation: machines, disks, processes that run the real client, the network and the server. It runs a plan
 * step by step, then stops the faults, restarts everything and settles all open entries.
 */
import { standard } from 'billonce'
import type { BillingEvent } from 'billonce'
import { getKeyExpiryMs, isInDoubt } from '../../src/core/model/entry/entry.ts'
import type { JournalEntry } from '../../src/core/model/entry/entry.ts'
import { seeded } from '../support/seeded.ts'
import { Handlers } from './handlers.ts'
import { Invoices } from './invoices.ts'
import { Disk } from './journal.ts'
import { KEY_RETENTION_MS, LONGEST_REQUEST_MS, Network } from './network.ts'
import { describe } from './plan.ts'
import type { Plan, Step, WorldStep } from './plan.ts'
import { Process, SCOPE, type Place } from './process.ts'
import { Machine, START_MS, Timeline } from './timeline.ts'
import { Users } from './users.ts'

const HOUR_MS = 3_600_000
/** The fault-free time needed to send the last entry. A `Retry-After` may delay one by six hours. */
const RECOVERY_MS = 8 * HOUR_MS
const FINAL: readonly string[] = ['succeeded', 'rejected', 'canceled']

export class World {
  readonly plan: Plan
  readonly line: Timeline = new Timeline()
  readonly network: Network
  readonly users: Users
  readonly handlers: Handlers
  readonly invoices: Invoices
  readonly places: Place[] = []
  readonly processes: Process[] = []
  /** A log of the scenario, one line per event. */
  readonly history: string[] = []
  readonly events: BillingEvent[] = []
  /** Keys that the client treated as expired although it could have sent them. */
  readonly givenUp: string[] = []
  /** The faults that were actually triggered. */
  readonly happened: string[] = []
  #disks = 0
  /** When the faults had stopped and all delayed requests had arrived. */
  #wellSinceMs = Infinity

  constructor(plan: Plan) {
    this.plan = plan
    this.network = new Network(this.line, plan.setting, seeded(plan.seed + 1))
    this.users = new Users(this)
    this.handlers = new Handlers(plan.seed, this.happened, (process) => {
      const who = this.processes.indexOf(process)
      this.#take({ do: 'crash', who, downMs: 1000 })
    })
    this.invoices = new Invoices(plan.seed, this.happened)
    const { platform, places } = plan.setting
    for (const name of ['A', 'B'].slice(0, places)) {
      const place: Place = {
        name,
        machine: new Machine(this.line),
        disk: this.#newDisk(this.line.nowMs),
        seesTheDead: platform === 'node',
        isBrowser: platform === 'browser',
      }
      this.places.push(place)
      this.processes.push(this.#launch(`${name}1`, place), this.#launch(`${name}2`, place))
    }
  }

  note = (text: string): void => {
    this.history.push(`${((this.line.nowMs - START_MS) / 1000).toFixed(2).padStart(9)} s  ${text}`)
  }

  async play(): Promise<void> {
    // The client's dependencies use global timers.
    const restore = this.line.replaceGlobals(seeded(this.plan.seed + 2))
    const { error } = console
    // The handlers' failures are part of the scenario.
    console.error = () => {}
    try {
      for (const step of this.plan.steps) {
        if (step.do !== 'wait') this.#take(step)
        await this.line.pass(step.do === 'wait' ? step.ms : 0)
      }
      await this.#settle()
      await this.#runDueHandlers()
    } finally {
      console.error = error
      restore()
    }
  }

  async entries(): Promise<readonly { readonly place: Place; readonly entry: JournalEntry }[]> {
    const all = this.places.map(async (place) => {
      const { entries } = await place.disk.store.list({}, 1000)
      return entries.map((entry) => ({ place, entry }))
    })
    return (await Promise.all(all)).flat()
  }

  #take(step: Exclude<Step, { do: 'wait' }>): void {
    this.note(describe(step))
    if (step.do === 'bank') return this.network.conclude(step.isPaid)
    const process = this.processes[step.who]
    if (!process) return
    switch (step.do) {
      case 'offline':
      case 'sleep':
      case 'clock':
      case 'wipe':
      case 'crash':
      case 'fault':
      case 'sign-in':
        for (const other of this.processes) if (other.place === process.place) other.touch()
        return this.#happen(process, step)
      default:
        if (process.isAlive && !process.place.machine.isAsleep) this.users.act(process, step)
    }
  }

  #happen(process: Process, step: WorldStep): void {
    const { place } = process
    const { machine } = place
    switch (step.do) {
      case 'offline':
        machine.isOnline = false
        this.line.after(step.ms, () => {
          machine.isOnline = true
          machine.receive(() => machine.wake())
        })
        return
      case 'sleep':
        return machine.sleep(step.ms)
      case 'clock':
        machine.clockErrorMs = step.errorMs
        return
      case 'fault':
        return process.willFail(step.place, step.how, step.skip)
      case 'sign-in':
        process.login = { own: SCOPE, other: 'org_7', none: undefined }[step.scope]
        return
      case 'crash':
        process.crash()
        this.line.after(step.downMs, () => this.#restart(step.who))
        return
      case 'wipe':
        for (const [who, one] of this.processes.entries()) {
          if (one.place !== place) continue
          one.crash()
          this.line.after(10, () => this.#restart(who))
        }
        place.disk = this.#newDisk(machine.wallMs)
    }
  }

  #newDisk(bornAtMs: number): Disk {
    this.#disks += 1
    return new Disk(bornAtMs, this.#disks)
  }

  #launch(name: string, place: Place): Process {
    const { keepsRejections, takesKeys, operationIds, isBatched } = this.plan.setting
    const base = standard({
      keepsRejections,
      withoutKey: takesKeys ? [] : ['charge', 'usage', 'credits'],
      longestRequestMs: LONGEST_REQUEST_MS,
      keyRetentionMs: KEY_RETENTION_MS,
    })
    // A server without idempotency ignores this key, but the invariants use it to identify the request.
    const withKey = (body: string, key: string): string => {
      const fields = JSON.parse(body) as { metadata: object }
      return JSON.stringify({ ...fields, metadata: { ...fields.metadata, key } })
    }
    const dialect = takesKeys ? base : { ...base, withKey }
    const onSettled = this.handlers.createOption(name, () => process)
    const owed = this.invoices.createOption(() => process)
    const process: Process = new Process(
      name,
      place,
      this.network,
      { dialect, operationIds, onSettled, ...owed },
      isBatched,
      this,
    )
    process.client.subscribe((event) => {
      this.events.push(event)
      if (event.type === 'state' && event.to === 'unknown' && event.reason === 'window-over')
        void this.#giveUp(place, event.key)
    })
    return process
  }

  /**
   * Nothing can have been forgotten before a day is over, nor has it been one by the clock since the entry was named. Later there has to
   * have been time to send it.
   */
  async #giveUp({ disk, machine }: Place, key: string): Promise<void> {
    const [entry] = await disk.store.getByKey(key)
    if (!entry) return
    const isFresh = Math.max(this.line.nowMs - START_MS, machine.wallMs - entry.namedAtMs) < 20 * HOUR_MS
    const hadTime = !isInDoubt(entry) && (getKeyExpiryMs(entry) ?? 0) > this.#wellSinceMs + RECOVERY_MS
    if (hadTime || (isFresh && entry.attemptsBegun === 0)) this.givenUp.push(key)
  }

  #restart(who: number): void {
    const old = this.processes[who]
    if (!old || old.isAlive) return
    const next = this.#launch(old.name, old.place)
    next.note('is back')
    next.start()
    this.processes[who] = next
  }

  /** The last evidence may have come from a process without handlers. `start()` has a minute to notice that. */
  async #runDueHandlers(): Promise<void> {
    if (this.handlers.coverage === 'none') return
    for (const process of this.processes) process.start()
    await this.line.pass(60_000)
  }

  async #settle(): Promise<void> {
    this.note('— the faults end —')
    this.handlers.isHealed = true
    this.invoices.isHealed = true
    const sleepsMs = this.plan.steps.map((step) => (step.do === 'sleep' ? step.ms : 0))
    for (const { machine } of this.places) {
      machine.isOnline = true
      machine.clockErrorMs = 0
    }
    for (const process of this.processes) process.heal()
    // Wait until all calls have reached their deadlines and all requests in transit have arrived.
    await this.line.pass(Math.max(0, ...sleepsMs) + 200_000 + LONGEST_REQUEST_MS)
    for (const [who, process] of this.processes.entries()) {
      this.#restart(who)
      process.heal()
      this.processes[who]?.heal()
    }
    this.#wellSinceMs = this.line.nowMs
    for (const pauseMs of [LONGEST_REQUEST_MS, HOUR_MS, 6 * HOUR_MS, 24 * HOUR_MS, 0]) {
      this.network.conclude(true)
      for (const process of this.processes) {
        let isDone = false
        void this.users.settle(process).finally(() => {
          isDone = true
        })
        await this.line.pass(HOUR_MS, () => isDone)
      }
      const entries = (await this.entries()).map(({ entry }) => entry)
      // After a crash in a handler's third or later run, the next run waits ten minutes.
      const isWaiting = entries.some(({ notes }) => notes?.onSettled?.lease && (notes.onSettled.runs ?? 0) >= 3)
      if (!isWaiting && entries.every(({ state }) => FINAL.includes(state))) return
      await this.line.pass(pauseMs)
    }
  }
}
