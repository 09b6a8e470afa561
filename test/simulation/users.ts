/**
 * Simulated users, who pay, retry, cancel and read outcomes. Each result is recorded, so that invariants.ts can compare it
 * with what really happened.
 */
import type { BillingError, Outcome, Queued } from 'billonce'
import { journalHealth, listEntries, prune, reconcile, recordEvidence } from 'billonce/admin'
import { CountFailedError, meter } from 'billonce/meter'
import type { Meter } from 'billonce/meter'
import { enqueueIn } from 'billonce/postgres'
import { retryRejected } from '../../src/admin/retry.ts'
import { isDeliverable } from '../../src/core/model/entry/entry.ts'
import { Transaction } from './journal.ts'
import { buildReceipt } from './network.ts'
import { describe } from './plan.ts'
import type { UserStep } from './plan.ts'
import { SCOPE, type Process } from './process.ts'
import type { World } from './world.ts'

const AMOUNT = 500
const DEADLINE_MS = 60_000

/** A point in time: the clocks, and the total number of requests sent so far. */
interface Moment {
  readonly requests: number
  readonly atMs: number
  readonly monotonicMs: number
}

/** One call and its result. */
export interface Observation {
  readonly step: UserStep['do']
  readonly by: Process
  readonly operation: string
  readonly deadlineMs: number
  readonly began: Moment
  /** It is a call that waits for its outcome. */
  isWaiting?: boolean
  /** The lease holder has crashed or given up, and nothing else keeps this process from sending. */
  isFree?: boolean
  /** Absent while the call is running, and forever if its process crashes. */
  end?: Moment & { readonly outcome?: Outcome | Queued; readonly error?: BillingError }
}

const DECISION = { source: 'decision', by: 'Ada', why: 'no such record at the server' } as const

export class Users {
  readonly told: Observation[] = []
  /** The operations that users requested, except those in transactions that were rolled back. */
  readonly wanted = new Set<string>()
  /** Usage counts that were confirmed, and those whose result is unknown. */
  readonly counted = { surely: 0, perhaps: 0 }
  readonly #world: World
  /** The latest rejected revision of each operation, as a shop would store it with the order. */
  readonly #refused = new Map<string, number>()
  readonly #meters = new WeakMap<Process, Meter>()

  constructor(world: World) {
    this.#world = world
  }

  act(by: Process, step: UserStep): void {
    const { client } = by
    if (step.do === 'start') return by.start()
    if (step.do === 'count') return this.#count(by, step.quantity)
    if (step.do === 'webhook') return this.#webhook(by, step)
    const what = 'what' in step ? step.what : 0
    const kind = this.#world.plan.setting.kinds[what] ?? 'charge'
    const operation = `order-${what + 1}`
    const ref = { kind, operationId: operation }
    switch (step.do) {
      case 'call': {
        by.isInBackground ||= step.background
        // A forced revision reads the journal first, which has its own timeout.
        const deadlineMs = (step.deadlineMs ?? DEADLINE_MS) + (step.as === 'forced' ? DEADLINE_MS : 0)
        const told = this.#ask(by, step.do, operation, deadlineMs, () => this.#write(by, step, kind, operation))
        told.isWaiting = !step.background
        if (!step.background) void this.#look(told, kind)
        return
      }
      case 'enqueue':
        return void this.#ask(by, step.do, operation, DEADLINE_MS, () => this.#enqueue(by, step, kind, operation))
      case 'cancel':
        return void this.#ask(by, step.do, operation, DEADLINE_MS, () => client.cancel(ref))
      case 'retry-rejected':
        return void this.#ask(by, step.do, operation, DEADLINE_MS, () => retryRejected(client, ref))
      case 'reconcile':
        // A machine whose clock is days ahead would mistake a fresh request for an old one.
        if (by.place.machine.clockErrorMs > 0) return
        return void this.#ask(by, step.do, '', 3 * DEADLINE_MS + step.slowMs, () => this.#reconcile(by, step.slowMs))
      case 'resume':
        return void this.#ask(by, step.do, '', 5 * DEADLINE_MS, () => client.resume())
      case 'look':
        return void this.#ask(by, step.do, '', 5 * DEADLINE_MS, async () => {
          await journalHealth(client)
          await client.find(ref)
          for await (const _ of listEntries(client)) continue
          await prune(client)
        })
    }
  }

  /** Does everything a client can to settle open entries, and rebills rejected counts with a new key. */
  async settle(by: Process): Promise<void> {
    const { client } = by
    try {
      await client.resume()
      await this.#reconcile(by, 1)
      for await (const { subject, key } of listEntries(client, { states: ['rejected'] })) {
        const isRefused = subject === 'exports' && !this.#world.network.effectOf(key)
        if (!isRefused) continue
        await recordEvidence(client, { key }, { ...DECISION, found: 'not-applied' })
        await retryRejected(client, { key }).catch(() => {})
      }
    } catch {
      // The failure was emitted as an event. The next round tries again.
    }
  }

  #now(by: Process): Moment {
    const { network, line } = this.#world
    return { requests: network.requests.length, atMs: line.nowMs, monotonicMs: by.place.machine.monotonicMs }
  }

  /** Makes a call and records its result. */
  #ask(
    by: Process,
    step: Observation['step'],
    operation: string,
    deadlineMs: number,
    work: () => Promise<unknown>,
  ): Observation {
    const told: Observation = { step, by, operation, deadlineMs, began: this.#now(by) }
    this.told.push(told)
    const end = (said: { outcome?: Outcome | Queued; error?: BillingError }): void => {
      if (!by.isAlive) return
      told.end = { ...this.#now(by), ...said }
      const { outcome, error } = said
      by.note(
        `${step} ${operation}: ${error ? `${error.code} ${error.message}` : outcome ? describe(outcome) : 'done'}`,
      )
      // Other rejections do not cover other devices, so a shop must not rely on them.
      if (outcome?.status === 'rejected' && outcome.rejection.behindKey) this.#refused.set(operation, outcome.revision)
    }
    work().then(
      (said) => end(typeof said === 'object' && said !== null && 'status' in said ? { outcome: said as Outcome } : {}),
      (error: unknown) => end({ error: error as BillingError }),
    )
    return told
  }

  async #write(by: Process, step: Extract<UserStep, { do: 'call' }>, kind: string, operation: string) {
    const { client, place } = by
    const revision = await this.#revisionOf(by, step.as, kind, operation)
    const abort = new AbortController()
    if (step.abortAfterMs !== undefined) place.machine.timer(step.abortAfterMs, () => abort.abort())
    const options = {
      operationId: operation,
      revision,
      background: step.background,
      reopen: step.as === 'reopen',
      deadlineMs: step.deadlineMs,
      signal: step.abortAfterMs === undefined ? undefined : abort.signal,
    }
    this.wanted.add(operation)
    const metadata = { operation, scope: SCOPE }
    if (kind === 'usage') return await client.recordUsage({ meter: 'm', quantity: AMOUNT, metadata }, options)
    if (kind === 'credits') return await client.consumeCredits({ amount: AMOUNT, metadata }, options)
    const params = { amount: AMOUNT, currency: 'eur', paymentMethod: step.card, metadata }
    return await client.charge(params, { ...options, volatileFields: ['paymentMethod'] })
  }

  async #revisionOf(by: Process, as: string, kind: string, operation: string): Promise<number | undefined> {
    const refused = this.#refused.get(operation)
    if (as === 'next' && refused !== undefined) return refused + 1
    if (as !== 'forced') return undefined
    const there = await by.client.find({ kind, operationId: operation })
    return there && there.revision + 1
  }

  /** Enqueues a charge in the order's transaction, which then ends as the step says. */
  async #enqueue(by: Process, { as }: Extract<UserStep, { do: 'enqueue' }>, kind: string, operation: string) {
    const transaction = new Transaction()
    const metadata = { operation, scope: SCOPE }
    const params = {
      charge: { amount: AMOUNT, currency: 'eur', paymentMethod: 'good', metadata },
      usage: { meter: 'm', quantity: AMOUNT, metadata },
      credits: { amount: AMOUNT, metadata },
    }[kind]
    const options = {
      operationId: operation,
      ...(kind === 'charge' ? { volatileFields: ['paymentMethod'] as const } : {}),
    }
    const said = await enqueueIn(by.client, transaction as never, kind as 'charge', params as never, options)
    if (as === 'rolled-back') return undefined
    this.wanted.add(operation)
    // A failed commit is the user's responsibility.
    void transaction.commit().catch(() => {})
    return said
  }

  /** Records whether the call's entry is free of any live lease holder. */
  async #look(told: Observation, kind: string): Promise<void> {
    const { by, operation } = told
    const { network, line } = this.#world
    const all = await by.place.disk.store.history({ scope: SCOPE, kind, operationId: operation })
    const entry = all.find((one) => isDeliverable(one) && one.claim !== null)
    if (!entry || !isDeliverable(entry) || !entry.keyed || by.isTroubled) return
    // A machine that slept is still waiting for the response to its earlier request.
    const { machine } = by.place
    const isAtWork = network.requests.some(
      ({ from, operation: of, atMs, awakeMs }) =>
        from.isAlive &&
        of === operation &&
        (from.place.machine === machine ? awakeMs > machine.monotonicMs - 35_000 : atMs > line.nowMs - 35_000),
    )
    told.isFree = !isAtWork && entry.notBeforeMs <= by.place.machine.wallMs
  }

  #count(by: Process, quantity: number): void {
    // A batch is sent in the background, together with all other queued entries.
    by.isInBackground = true
    let counts = this.#meters.get(by)
    if (!counts) {
      const metadata = { operation: 'counts', scope: SCOPE }
      counts = meter(by.client, 'exports', { flushEveryMs: 5000, metadata })
      this.#meters.set(by, counts)
    }
    // Count it as unknown until the call returns, because the process may crash.
    this.counted.perhaps += quantity
    counts.add(quantity).then(
      () => {
        this.counted.perhaps -= quantity
        this.counted.surely += quantity
      },
      (error: unknown) => {
        const isInDoubt = error instanceof CountFailedError && error.counted === 'perhaps'
        by.note(`${quantity} counted: ${isInDoubt ? 'perhaps' : 'no'}`)
        if (!isInDoubt) this.counted.perhaps -= quantity
      },
    )
  }

  /** Sends a webhook with the server's current state. */
  #webhook(to: Process, { what, lateMs }: Extract<UserStep, { do: 'webhook' }>): void {
    const { network, line } = this.#world
    const operation = `order-${what + 1}`
    const effect = network.effects.find((one) => one.sent.operation === operation)
    if (!effect || effect.state === 'processing') return
    const found =
      effect.state === 'done'
        ? ({ found: 'applied', receipt: buildReceipt(effect) } as const)
        : ({ found: 'not-applied' } as const)
    line.after(lateMs, () => {
      if (!to.isAlive || to.place.machine.isAsleep) return
      const tell = () => recordEvidence(to.client, { key: effect.sent.key }, { source: 'webhook', ...found })
      this.#ask(to, 'webhook', operation, 2 * DEADLINE_MS, tell)
    })
  }

  /** Runs `reconcile()` with a look-up that reads the server's state at once but responds after `slowMs`. */
  async #reconcile(by: Process, slowMs: number): Promise<void> {
    const { network } = this.#world
    await reconcile(by.client, async ({ key }) => {
      const effect = network.effectOf(key)
      const state = effect?.state
      await new Promise<void>((resolve) => by.place.machine.timer(slowMs, resolve))
      if (!effect) return { found: 'nothing', conclusive: true }
      if (state === 'processing') return { found: 'unclear' }
      return state === 'done' ? { found: 'applied', receipt: buildReceipt(effect) } : { found: 'not-applied' }
    })
  }
}
