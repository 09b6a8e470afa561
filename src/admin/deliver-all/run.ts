/** One call of `deliverAll`: its options, and how long it keeps trying. */
import type { BillingClient } from '../../core/client/api.ts'
import { readPassPlan } from '../../core/client/call-options.ts'
import { ClientClosedError, JournalUnavailableError } from '../../core/errors.ts'
import type { JournalFault } from '../../core/errors.ts'
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import { retryUntilDone } from '../../core/retry.ts'
import type { Tenants } from '../../tenants/tenants.ts'
import { writeLog } from '../../core/util/logger.ts'
import { assertKnownOptions } from '../../core/util/option-readers.ts'
import { MINUTE_MS } from '../../core/util/time.ts'
import { readSource } from '../source.ts'
import type { Source } from '../source.ts'

/** The options of `deliverAll`. */
export interface DeliverAllOptions {
  /**
   * How long to keep sending, in milliseconds. Keep it below the time between two runs of your script.
   * @default 30 minutes
   */
  readonly timeLimitMs?: number | undefined
  /** Ends the wait early, like the time limit. It cancels no write. */
  readonly signal?: AbortSignal | undefined
}

export const RUN_ALERTS = 'Run: npx billonce alerts --older-than 0s'
export const MAX_POLL_MS = 10_000
const DEFAULT_TIME_LIMIT_MS = 30 * MINUTE_MS
/** A database that restarts has these faults. Others, such as a damaged file, do not end by themselves. */
const TEMPORARY_FAULTS: readonly JournalFault[] = ['unavailable', 'timeout']

export interface Run extends Source {
  readonly sender: BillingClient | Tenants
  /** Fires with the caller's signal, on `close()`, or when the call ends. */
  readonly signal: AbortSignal
  /** 0 once the time is up or the signal has fired. */
  readonly getLeftMs: () => number
}

/** Whether the entry was queued before this round. Other processes may never stop queueing. */
export type IsCovered = (entry: JournalEntry) => boolean

export function createRun(sender: BillingClient | Tenants, options: DeliverAllOptions, signal: AbortSignal): Run {
  const client = readSource(sender)
  const { clock } = client.journal
  assertKnownOptions(options, ['signal', 'timeLimitMs'], '')
  const { timeLimitMs = DEFAULT_TIME_LIMIT_MS } = options
  const { endsAtMs } = readPassPlan(client, { ...options, timeLimitMs })
  client.calls.assertOpen()

  const getLeftMs = (): number => (signal.aborted ? 0 : Math.max(0, Math.ceil(endsAtMs - clock.monotonicMs())))
  return { ...client, sender, signal, getLeftMs }
}

/** The part of a run that covers one tenant. A client's run has only one scope anyway. */
export function narrowToScope(run: Run, scope: string): Run {
  const sender = 'client' in run.sender ? run.sender.client(scope) : run.sender
  return { ...run, ...readSource(sender), sender }
}

/**
 * Aborts the controller when one of the signals fires. Abort it yourself at the end, which removes the listeners.
 * `AbortSignal.any` is missing in Safari before 17.4 and in React Native, and does not follow a polyfill's signal.
 */
export function forwardAbort(signals: readonly (AbortSignal | undefined)[], controller: AbortController): void {
  const abort = (): void => controller.abort()
  for (const signal of signals) {
    signal?.addEventListener('abort', abort)
    controller.signal.addEventListener('abort', () => signal?.removeEventListener('abort', abort))
  }

  if (signals.some((signal) => signal?.aborted)) abort()
}

/** Repeats a step until the time limit if the journal is unreachable, because its database may be restarting. */
export async function retryWhileJournalIsDown<T>(
  { getLeftMs, journal, signal }: Run,
  step: () => Promise<T>,
): Promise<T> {
  const assertOpen = (): void => {
    if (journal.closing.aborted)
      throw new ClientClosedError(`The client was closed during deliverAll. ${RUN_ALERTS}`, { sentByThisCall: true })
  }

  const attempt = async () => {
    assertOpen()
    try {
      return { kind: 'done', value: await step() } as const
    } catch (error) {
      assertOpen()
      const isTemporary = error instanceof JournalUnavailableError && TEMPORARY_FAULTS.includes(error.fault)
      if (!isTemporary || getLeftMs() === 0) throw error
      return { kind: 'down', error } as const
    }
  }

  const result = await retryUntilDone(attempt, {
    wait({ error }, failures) {
      if (failures === 1)
        writeLog(
          'warn',
          `billonce: deliverAll cannot read its journal, and keeps trying until its time limit. ${error.message}`,
        )
      return journal.clock.sleep(Math.min(failures * 1000, MAX_POLL_MS, getLeftMs()), signal)
    },
  })
  if (result.kind === 'down') throw result.error
  return result.value
}
