/** Holds the credits for one call of a model, and chooses the output limit that they pay for. */
import pRetry from 'p-retry'
import type { Credits } from '../credits/credits.ts'
import type { Hold } from '../credits/hold.ts'
import { HOLD_TIMEOUT_MS } from './call.ts'
import { priceTokens } from './cost.ts'
import type { TokenPrice } from './cost.ts'
import { InsufficientCreditsError } from './errors.ts'
import type { ThinkingBudget } from './thinking-budget.ts'

interface Payer {
  readonly credits: Pick<Credits, 'hold' | 'balance'>
  readonly account: string
  readonly price: TokenPrice
  readonly minOutputTokens: number
}

interface PlannedCall {
  readonly inputTokens: number
  /** The call's own `maxOutputTokens`. */
  readonly limit: number | undefined
  readonly thinking: ThinkingBudget
  readonly description: string
  readonly signal: AbortSignal | undefined
}

/** Held for a call without a limit. It may become the limit, and providers reject one above their model's own. */
const DEFAULT_OUTPUT_TOKENS = 4096
/** Few answers are longer, so an account that can pay for this many needs no limit. */
const LONG_ANSWER_TOKENS = 16_000
const MAX_WAIT_MS = 10_000
const POLLING = { retries: Infinity, minTimeout: 50, maxTimeout: 250 }

/**
 * @returns the hold, and the limit to send, if any
 * @throws {InsufficientCreditsError} the account cannot pay for the shortest answer
 */
export async function holdCredits(
  payer: Payer,
  call: PlannedCall,
): Promise<{ hold: Hold; maxOutputTokens: number | undefined }> {
  const { credits, account } = payer
  const { limit, description, signal } = call
  const { minCredits, priceHold, canSendUnchanged, fitOutput } = priceCall(payer, call)

  // Random, because the provider also bills a repeated step or a regenerated answer.
  const holdOptions = { operationId: `ai:${crypto.randomUUID()}`, description, timeoutMs: HOLD_TIMEOUT_MS }
  const untilMs = performance.now() + MAX_WAIT_MS
  let tokens = limit ?? fitOutput((await credits.balance(account)).available)

  for (;;) {
    const cost = priceHold(tokens)
    const hold = await credits.hold(account, cost, holdOptions)

    if (hold.status === 'held') {
      // Decide by the hold's balance, because concurrent calls have all read the same one before.
      const isUnlimited = limit === undefined && canSendUnchanged(hold.balance + cost)
      return { hold, maxOutputTokens: isUnlimited ? undefined : tokens }
    }
    if (hold.status !== 'insufficient') throw new Error(`The ledger says that a new operation is ${hold.status}.`)

    // Fit the answer to the balance. If even the shortest is too expensive, wait for other calls to end first.
    const canPayShortest = hold.balance >= minCredits
    const leftMs = untilMs - performance.now()
    if (!canPayShortest && leftMs <= 0) throw new InsufficientCreditsError(hold.balance, minCredits)

    const available = canPayShortest ? hold.balance : await waitForCredits(payer, minCredits, leftMs, signal)
    tokens = fitOutput(available)
  }
}

/** Converts between credits and the output tokens of one call. */
function priceCall({ price, minOutputTokens }: Payer, { inputTokens, limit, thinking }: PlannedCall) {
  const minTokens = Math.min(minOutputTokens, limit ?? Infinity)
  const maxTokens = limit ?? Math.max(minTokens, DEFAULT_OUTPUT_TOKENS + thinking.withinLimit)
  const longAnswerCost = priceTokens(price, { input: inputTokens, output: LONG_ANSWER_TOKENS })

  function priceHold(outputTokens: number): number {
    return priceTokens(price, { input: inputTokens, output: outputTokens + thinking.aboveLimit })
  }

  /** Whether these credits pay for the call with its own limit, or for a long answer if it has none. */
  function canSendUnchanged(available: number): boolean {
    if (price.output === 0) return true
    return available >= priceHold(maxTokens) && (limit !== undefined || available >= longAnswerCost)
  }

  /** How many output tokens to hold with these credits. */
  function fitOutput(available: number): number {
    if (canSendUnchanged(available)) return maxTokens

    // Leave half to a parallel call, such as a chat's title or a tool's own call.
    const affordable = Math.floor((available - priceHold(0)) / 2 / price.output)
    return Math.max(minTokens, Math.min(maxTokens, affordable))
  }

  return { minCredits: priceHold(minTokens), priceHold, canSendUnchanged, fitOutput }
}

/**
 * Waits while open holds may still give back enough. It polls, because they can belong to other processes.
 *
 * @returns the available credits
 */
function waitForCredits(
  { credits, account }: Payer,
  required: number,
  timeoutMs: number,
  signal: AbortSignal | undefined,
): Promise<number> {
  let wholeBalance = 0
  const poll = async (): Promise<number> => {
    const { available, held } = await credits.balance(account)
    wholeBalance = available + held
    if (available < required) throw new InsufficientCreditsError(available, required)
    return available
  }
  return pRetry(poll, {
    ...POLLING,
    maxRetryTime: timeoutMs,
    signal,
    shouldRetry: ({ error }) => error instanceof InsufficientCreditsError && wholeBalance >= required,
  })
}
