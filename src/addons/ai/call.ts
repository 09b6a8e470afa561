/** One call of a provider, from its hold to its settlement. */
import { raceTimeout } from '../../core/async.ts'
import type { WaitUntil } from '../../core/client/options.ts'
import { callListener } from '../../core/events.ts'
import type { Hold } from '../credits/hold.ts'
import { retryDuringOutage } from '../credits/outage-retries.ts'
import { countOutputTokens, estimateTokens, priceCall } from './cost.ts'
import type { Finish, StreamPart, TokenPrice } from './cost.ts'

export const HOLD_TIMEOUT_MS = 60_000
const HEARTBEAT_MS = 15_000
const MAX_SETTLING_MS = 30_000
const MAX_PAUSE_MS = 4000
/** How long an answer waits for its settlement. The SDK's `timeout` keeps running, and would abort a finished answer. */
const MAX_WAIT_MS = 2000

interface CallSettings {
  readonly price: TokenPrice
  readonly waitUntil: WaitUntil | undefined
  readonly onError: (error: unknown) => void
}

/** `settle` and `release` never reject, and only the first of them counts. A slow one goes on after it has resolved. */
export interface BilledCall {
  addOutput(text: string): void
  settle(finish?: Finish): Promise<void>
  release(): Promise<void>
}

export function startCall(hold: Hold, inputTokens: number, { price, waitUntil, onError }: CallSettings): BilledCall {
  const estimate = { input: inputTokens, output: 0 }
  // The last report is what the call costs if this process dies.
  const report = (): void => hold.report(priceCall(price, estimate))
  report()
  const heartbeat = setInterval(report, HEARTBEAT_MS)
  ;(heartbeat as { unref?: () => void }).unref?.()

  const { promise: lastWrite, resolve: endWith } = Promise.withResolvers<() => Promise<unknown>>()
  const ended = lastWrite.then((write) => {
    clearInterval(heartbeat)
    return retryDuringOutage(write, {
      maxRetryTime: MAX_SETTLING_MS,
      maxTimeout: MAX_PAUSE_MS,
      // Keep the process alive, or a script would exit without paying for its answer.
      unref: false,
      onFailedAttempt: ({ error }) => callListener(onError, error),
    }).catch(() => {})
  })

  try {
    Promise.resolve(waitUntil?.(ended)).catch((error: unknown) => callListener(onError, error))
  } catch (error) {
    callListener(onError, error)
  }

  let waiting: Promise<void> | undefined
  const end = (write: () => Promise<unknown>): Promise<void> => {
    endWith(write)
    waiting ??= raceTimeout(ended, MAX_WAIT_MS)
    return waiting
  }

  return {
    addOutput(text) {
      estimate.output += estimateTokens(text)
      report()
    },
    settle: (finish) => end(() => hold.settle(priceCall(price, estimate, finish))),
    release: () => end(() => hold.release()),
  }
}

/**
 * Passes a provider's stream on, and ends the call with it. Unlike `hold.track`, it reads ahead of its consumer, because
 * the provider bills an answer that is never read. The buffer holds one answer at most.
 */
export function billStream(
  call: BilledCall,
  source: ReadableStream<StreamPart>,
  signal: AbortSignal | undefined,
): ReadableStream<StreamPart> {
  const reader = source.getReader()
  const { readable, writable } = new TransformStream<StreamPart, StreamPart>()
  const writer = writable.getWriter()
  const stop = (): void => void reader.cancel(signal?.reason).catch(() => {})
  writer.closed.catch(stop)
  signal?.addEventListener('abort', stop)
  if (signal?.aborted) stop()

  const streamedToolCalls = new Set<string>()
  let hasOutput = false
  let hasError = false
  let lastWrite: Promise<void> | undefined
  // A provider can also refuse a call with status 200 and an error event, such as when it is overloaded.
  const end = (finish?: Finish): Promise<void> =>
    hasError && !hasOutput && countOutputTokens(finish) === 0 ? call.release() : call.settle(finish)

  const pump = async (): Promise<void> => {
    try {
      for (let next = await reader.read(); !next.done; next = await reader.read()) {
        const part = next.value
        let text = 'delta' in part ? part.delta : ''
        if (part.type === 'tool-input-delta') streamedToolCalls.add(part.id)
        if (part.type === 'tool-call' && !streamedToolCalls.has(part.toolCallId)) text = part.input
        if (text) call.addOutput(text)
        hasOutput ||= Boolean(text)
        hasError ||= part.type === 'error'

        // Settle first, so that the next step and `onFinish` see the true balance.
        if (part.type === 'finish') await end({ ...part, isCutOff: isCutOff(part) })
        lastWrite = writer.write(part).catch(() => {})
      }
      signal?.throwIfAborted()
    } finally {
      signal?.removeEventListener('abort', stop)
      await end()
      // Failing the stream would drop the parts that are billed but not read yet.
      await lastWrite
    }
  }

  pump()
    .then(() => writer.close())
    .catch((error: unknown) => writer.abort(error))
  return readable
}

/** Adapters also send `finish` for a stream that was cut off. It then has no reason from the provider. */
function isCutOff({ finishReason }: Finish): boolean {
  return finishReason?.raw === undefined && ['error', 'interrupted', 'other'].includes(finishReason?.unified)
}
