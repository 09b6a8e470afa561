/**
 * A simulated process or page with one billing client. It runs on a machine, shares a disk, and can crash at any
 * moment. After a crash its calls never settle, but requests already sent still arrive.
 */
import type { BillingClient, BillingClientOptions } from 'billonce'
import { fetchInBatches, standardBatches } from 'billonce/batch'
import { createClient } from '../../src/core/client/client.ts'
import type { Runtime } from '../../src/core/runtime.ts'
import { createTransport } from '../../src/core/transport/transport.ts'
import { seeded } from '../support/seeded.ts'
import { type Disk, openJournal } from './journal.ts'
import type { Network } from './network.ts'
import type { Machine, Timeline } from './timeline.ts'

export const SCOPE = 'org_42'

export type FaultPlace = 'journal' | 'network' | 'server'

export interface Place {
  readonly name: string
  readonly machine: Machine
  disk: Disk
  /** Whether a process can detect that another has crashed. In containers and browsers it cannot. */
  readonly seesTheDead: boolean
  readonly isBrowser: boolean
}

/** The processes on each disk, by lease owner. */
const owners = new WeakMap<Disk, Map<string, Process>>()

export class Process {
  readonly name: string
  readonly place: Place
  readonly disk: Disk
  readonly owner: string
  readonly network: Network
  readonly client: BillingClient
  readonly note: (text: string) => void
  isAlive = true
  /** Background delivery may be running alongside its calls. */
  isInBackground = false
  /** The scope that its user is logged in to. */
  login: string | undefined = SCOPE
  /** The time of the last event that could keep it from sending. */
  touchedAtMs = -Infinity
  readonly #happened: string[]
  #stop: (() => void) | undefined
  /** Faults for upcoming calls. Each one first lets `skip` calls pass. */
  #faults: { readonly place: FaultPlace; skip: number; readonly how: string }[] = []

  constructor(
    name: string,
    place: Place,
    network: Network,
    options: Partial<BillingClientOptions>,
    isBatched: boolean,
    diary: { readonly note: (text: string) => void; readonly happened: string[] },
  ) {
    this.name = name
    this.place = place
    this.disk = place.disk
    this.network = network
    this.note = (text) => diary.note(`${name}: ${text}`)
    this.#happened = diary.happened
    const others = owners.get(this.disk) ?? new Map<string, Process>()
    owners.set(this.disk, others)
    this.owner = `${name}-${others.size}`
    others.set(this.owner, this)
    const toServer = ((url: string, init: RequestInit) => network.fetch(this, url, init)) as typeof fetch
    const send = isBatched ? fetchInBatches(standardBatches(), { fetch: toServer }) : toServer
    this.client = createClient(
      {
        baseUrl: 'https://billing.test/',
        scope: SCOPE,
        journal: openJournal(this.disk, this),
        credentials: () => ({ scope: String(this.login), headers: { authorization: String(this.login) } }),
        ...options,
      },
      createRuntime(this, place, send, others.size),
    )
  }

  start(): void {
    this.isInBackground = true
    this.#stop ??= this.client.start()
  }

  crash(): void {
    if (!this.isAlive) return
    this.isAlive = false
    this.note('dies')
  }

  /** Clears all faults and stops background work. */
  heal(): void {
    this.#faults = []
    this.login = SCOPE
    this.#stop?.()
    this.#stop = undefined
  }

  touch(forMs = 0): void {
    this.touchedAtMs = Math.max(this.touchedAtMs, this.line.nowMs + forMs)
  }

  get line(): Timeline {
    return this.network.line
  }

  get isTroubled(): boolean {
    const { isOnline, isAsleep } = this.place.machine
    return !isOnline || isAsleep || this.login !== SCOPE || this.#faults.length > 0
  }

  isGone(owner: string): boolean {
    const other = owners.get(this.disk)?.get(owner)
    return this.place.seesTheDead && other !== undefined && !other.isAlive
  }

  willFail(place: FaultPlace, how: string, skip: number): void {
    this.#faults.push({ place, how, skip })
  }

  takeFault(place: FaultPlace): string | undefined {
    const fault = this.#faults.find((one) => one.place === place)
    if (!fault) return undefined
    fault.skip -= 1
    if (fault.skip >= 0) return undefined
    this.#faults = this.#faults.filter((one) => one !== fault)
    this.#happened.push(`${place} ${fault.how}`)
    // A hanging journal call times out after a minute.
    this.touch(60_000)
    return fault.how
  }
}

/** The clocks, timers and transport of a process. Its timers stop when it crashes. */
export function createRuntime(
  process: { readonly isAlive: boolean },
  { machine, isBrowser }: Pick<Place, 'isBrowser' | 'machine'>,
  send: typeof fetch,
  seed: number,
): Runtime {
  const timer = (ms: number, wake: () => void): (() => void) => machine.timer(ms, () => process.isAlive && wake())
  return {
    nowMs: () => machine.wallMs,
    monotonicMs: () => machine.monotonicMs,
    random: seeded(seed),
    timer,
    async sleep(ms, signal) {
      if (signal.aborted || ms <= 0) return
      await new Promise<void>((resolve) => {
        const wake = (): void => {
          stop()
          signal.removeEventListener('abort', wake)
          resolve()
        }
        const stop = timer(ms, wake)
        signal.addEventListener('abort', wake)
      })
    },
    transport: createTransport(send),
    isOnline: () => machine.isOnline,
    onWake: (listener) => machine.onWake(() => process.isAlive && listener(false)),
    isPage: () => false,
    maySendTwice: () => isBrowser,
    origin: () => undefined,
  }
}
