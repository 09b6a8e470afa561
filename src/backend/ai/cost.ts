/** What a call of a model costs: by its reported usage, or by an estimate. */
import type { LanguageModelMiddleware } from 'ai'

// `ai` does not export these types, and each major version has its own.
type WrapStream = NonNullable<LanguageModelMiddleware['wrapStream']>
export type CallParams = Parameters<WrapStream>[0]['params']
export type StreamPart = Awaited<ReturnType<WrapStream>>['stream'] extends ReadableStream<infer Part> ? Part : never
export type Finish = Pick<Extract<StreamPart, { type: 'finish' }>, 'usage' | 'finishReason'>
type PromptPart = Exclude<CallParams['prompt'][number]['content'], string>[number]

/** Credits for one token. Fractions are fine: the cost of a call is rounded up once. */
export interface TokenPrice {
  readonly input: number
  /** Reasoning counts as output. */
  readonly output: number
  /** For input that the provider read from its cache, and for input that it did not report. @default `input` */
  readonly cacheRead?: number | undefined
  /** For input that the provider wrote to its cache. @default `input` */
  readonly cacheWrite?: number | undefined
}

/** Of UTF-8. Counting characters would underestimate Chinese or Japanese several times over. */
const BYTES_PER_TOKEN = 4
/** Providers bill a file by its pixels or pages, which its size does not tell. */
const TOKENS_PER_FILE = 1000

/** Not rounded, so that a stream of short deltas costs the same as its whole text. */
export function estimateTokens(value: unknown): number {
  return new TextEncoder().encode(typeof value === 'string' ? value : JSON.stringify(value)).length / BYTES_PER_TOKEN
}

export function estimateInputTokens({ prompt, tools, responseFormat }: CallParams): number {
  let tokens = estimateTokens(tools) + (responseFormat?.type === 'json' ? estimateTokens(responseFormat.schema) : 0)
  for (const { content } of prompt) {
    if (typeof content === 'string') tokens += estimateTokens(content)
    else for (const part of content) tokens += estimatePart(part)
  }
  return tokens
}

function estimatePart(part: PromptPart): number {
  if ('text' in part) return estimateTokens(part.text)
  if ('mediaType' in part) return TOKENS_PER_FILE
  if (part.type === 'tool-call') return estimateTokens(part.input)
  if (part.type !== 'tool-result' || !('value' in part.output)) return 0
  if (part.output.type !== 'content') return estimateTokens(part.output.value)
  return part.output.value.reduce(
    (sum, item) => sum + ('text' in item ? estimateTokens(item.text) : TOKENS_PER_FILE),
    0,
  )
}

export function priceTokens(
  price: TokenPrice,
  { input = 0, output = 0, cacheRead = 0, cacheWrite = 0 }: Partial<Record<keyof TokenPrice, number>>,
): number {
  const cached = cacheRead * (price.cacheRead ?? price.input) + cacheWrite * (price.cacheWrite ?? price.input)
  // Drop the floating-point error first: 100 * 0.07 is 7.000000000000001.
  return Math.ceil(Number((input * price.input + cached + output * price.output).toPrecision(14)))
}

/** Prices the reported usage, and fills in from `estimate` what the provider has not reported. */
export function priceCall(price: TokenPrice, estimate: { input: number; output: number }, finish?: Finish): number {
  const { inputTokens, outputTokens } = finish?.usage ?? {}
  const reportedOutput = readCount(outputTokens?.total)
  // Adapters also send `finish` for a stream that was cut off, with the counts that they had seen by then.
  const isComplete = reportedOutput > 0 && !isCutOff(finish?.finishReason)
  const output = isComplete ? reportedOutput : Math.max(reportedOutput, estimate.output)
  const cacheRead = readCount(inputTokens?.cacheRead)
  const cacheWrite = readCount(inputTokens?.cacheWrite)
  const input = Math.max(readCount(inputTokens?.total) - cacheRead - cacheWrite, 0) || readCount(inputTokens?.noCache)
  if (input + cacheRead + cacheWrite > 0) return priceTokens(price, { input, output, cacheRead, cacheWrite })
  // Most of a long chat is cached, and stopping an answer should not cost more than finishing it.
  return priceTokens(price, { cacheRead: estimate.input, output })
}

function isCutOff(reason: Finish['finishReason'] | undefined): boolean {
  return reason?.raw === undefined && ['error', 'interrupted', 'other'].includes(String(reason?.unified))
}

function readCount(tokens = 0): number {
  return Number.isFinite(tokens) && tokens > 0 ? tokens : 0
}
