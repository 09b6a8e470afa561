/**
 * `createBillingClient`: puts the parts of the engine together. options.ts checks each call, and core/delivery/calls.ts makes
 * it. desk.ts has the functions for people who look after a journal.
 */
import type { BillingClient, CloseOptions, WriteCall, WriteOptions } from './api.ts'
import { Background } from '../delivery/background.ts'
import { backlogOf } from '../delivery/backlog.ts'
import { Calls, cancelEntry, inTime, outcomeFound, patienceOf, refuseIfClosed } from '../delivery/calls.ts'
import { contexts } from '../delivery/context.ts'
import type { Context } from '../delivery/context.ts'
import { Pace } from '../delivery/pace.ts'
import { Resuming } from '../delivery/pass.ts'
import { firstOf, realRuntime } from '../runtime.ts'
import type { Runtime } from '../runtime.ts'
import { Events } from '../events.ts'
import type { AnyWriteDefinition } from '../model/operation.ts'
import type { Outcome, Queued } from '../model/outcome.ts'
import type { Receipt } from '../model/verdict.ts'
import { readCall, readMs, readOptions, readRef, refuseUnknownOptions, registerDefinition } from './options.ts'
import type { BillingClientOptions } from './options.ts'

/**
 * Makes a client. Touches nothing: no file, no database, no listener and no timer before the first call.
 *
 * @throws {InvalidInputError} naming the option that is not usable
 */
export function createBillingClient(options: BillingClientOptions): BillingClient {
  return createClient(options, realRuntime(options?.fetch))
}

let clients = 0

/**
 * @internal The same with a runtime of the caller's; for tests.
 */
export function createClient(options: BillingClientOptions, world: Runtime): BillingClient {
  const closing = new AbortController()
  const context = contextFor(options, world, closing.signal, {
    notice: () => background.notice(),
    queue: (entry) => background.take(entry),
  })
  const { events } = context
  const background = new Background(context)
  const calls = new Calls(context)
  const resuming = new Resuming(context)

  const write = writeOf(context, calls)
  const typed = <P extends object, R extends Receipt, V extends string>(kind: string): WriteCall<P, R, V> =>
    // readOptions has defined this kind. Its definition reads the receipt, and `queued` comes only with `background`.
    ((params: P, callOptions: WriteOptions<V>) =>
      write(context.definitions.get(kind) as AnyWriteDefinition, params, callOptions)) as WriteCall<P, R, V>

  const close = closeOf(context, calls, closing)
  const client: BillingClient = {
    charge: typed('charge'),
    recordUsage: typed('usage'),
    consumeCredits: typed('credits'),
    write: (async (definition: AnyWriteDefinition, params: object, callOptions: WriteOptions) => {
      registerDefinition(context, definition)
      return await write(definition, params, callOptions)
    }) as BillingClient['write'],
    start() {
      refuseIfClosed(context)
      return background.start()
    },
    async resume(resumeOptions = {}) {
      refuseIfClosed(context)
      refuseUnknownOptions(resumeOptions, ['deadlineMs', 'onProgress'], '')
      const deadlineMs = readMs(resumeOptions.deadlineMs, 'deadlineMs', undefined, 1)
      return await resuming.run(patienceOf(context, deadlineMs), resumeOptions.onProgress)
    },
    find: async (ref) => await outcomeFound(context, readRef(ref)),
    async cancel(ref) {
      refuseIfClosed(context)
      const named = readRef(ref)
      // A call that was aborted may still be opening the entry.
      const canceling = calls.opened().then(() => cancelEntry(context, named))
      return await inTime(context, canceling, patienceOf(context, undefined))
    },
    subscribe: (listener) => events.subscribe(listener),
    close,
    [Symbol.asyncDispose]: () => close(),
  }
  contexts.set(client, context)
  return client
}

/** Checks a call, then delivers it or leaves it to the background. */
function writeOf(context: Context, calls: Calls) {
  return async (definition: AnyWriteDefinition, params: object, options: WriteOptions): Promise<Outcome | Queued> => {
    refuseIfClosed(context)
    const { call, signal, deadlineMs } = readCall(context, definition, params, options)
    const patience = patienceOf(context, deadlineMs, signal)
    return call.background ? await calls.queue(call, patience) : await calls.answer(call, patience)
  }
}

/** Time to record the last replies. */
const CLOSE_SLACK_MS = 5000

/** Closes a client: starts no new work, and waits for the work in flight as long as the caller allows. */
function closeOf(context: Context, calls: Calls, closing: AbortController): BillingClient['close'] {
  const { inFlight, runtime, settings, underWay } = context
  let closed: Promise<void> | undefined
  const end = (): void => {
    closing.abort()
    for (const delivery of underWay) delivery.nudge()
  }

  const finish = async (): Promise<void> => {
    end()
    await calls.opened()
    await Promise.all(Array.from(underWay, ({ ended }) => ended))
    if (settings.ownsStore) await settings.store.close()
  }

  return async (closeOptions: CloseOptions = {}): Promise<void> => {
    refuseUnknownOptions(closeOptions, ['withinMs'], '')
    // No attempt takes longer than its timeout. If the journal hangs, the next start continues.
    const longestMs = settings.policy.attemptTimeoutMs + CLOSE_SLACK_MS
    const deadlineAtMs = runtime.monotonicMs() + readMs(closeOptions.withinMs, 'withinMs', longestMs, 0)
    closed ??= finish()
    closed.catch(() => {})
    await firstOf(runtime, closed, deadlineAtMs, undefined)
    // Again, because calls that were being opened may have started deliveries.
    end()
    for (const drop of inFlight) drop()
  }
}

function contextFor(
  options: BillingClientOptions,
  world: Runtime,
  closing: AbortSignal,
  ways: Pick<Context, 'notice' | 'queue'>,
): Context {
  const settings = readOptions(options)
  const { store } = settings
  const { clock } = store
  const number = ++clients
  // Times that machines compare come from the one clock that they share.
  const timeOf = (localMs: number): number => clock?.atMs(localMs) ?? localMs
  return {
    ...ways,
    settings,
    store,
    runtime: { ...world, nowMs: () => timeOf(world.nowMs()) },
    moment() {
      const atMs = world.nowMs()
      const atMonotonicMs = world.monotonicMs()
      // Rounded up, because the monotonic clock counts fractions.
      return () => timeOf(Math.min(atMs, Math.ceil(world.nowMs() - world.monotonicMs() + atMonotonicMs)))
    },
    events: new Events(),
    owner: () => `${store.owner}#${number}`,
    definitions: new Map(settings.writes.map((write) => [write.kind, write])),
    openings: new Map(),
    deliveries: new Map(),
    underWay: new Set(),
    backlog: settings.maxBacklog === Infinity ? undefined : backlogOf(settings.maxBacklog),
    pace: new Pace(settings.pace),
    closing,
    inFlight: new Set(),
  }
}
