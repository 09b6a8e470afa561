/** What a call of a model costs: by its reported usage, or by an estimate. */
import type { LanguageModelMiddleware } from 'ai'

// `ai` does not export these types, and each major version has its own.
type WrapStream = NonNullable<LanguageModelMiddleware['wrapStream']>
export type CallParams = Parameters<WrapStream>[0]['params']
export type StreamPart = Awaited<ReturnType<WrapStream>>['stream'] extends ReadableStream<infer Part> ? Part : never
export type Finish = Pick<Extract<StreamPart, { type: 'finish' }>, 'usage' | 'finishReason'> & {
  /** The stream ended early, so `usage` has only what the adapter had seen by then. */
  readonly isCutOff?: boolean
}
type PromptPart = Exclude<CallParams['prompt'][number]['content'], string>[number]

/** Credits for one token. Fractions are fine: the cost of a call is rounded up once. */
export interface TokenPrice {
  readonly input: number
  /** Reasoning counts as output. */
  readonly output: number
  /** For input that the provider read from its cache, and the estimated input of an unfinished call. @default `input` */
  readonly cacheRead?: number | undefined
  /** For input that the provider wrote to its cache. @default `input` */
  readonly cacheWrite?: number | undefined
}

/** Of UTF-8. Counting characters would underestimate Chinese or Japanese several times over. */
const BYTES_PER_TOKEN = 4
/** Providers bill a file by its pixels or pages, which its size does not tell. */
const TOKENS_PER_FILE = 1000
/** A run of the characters of base64 or base64url. */
const BASE64_RUN = /[\w+/-]+/g
/** A line break, plain or escaped as in JSON, in base64 that is wrapped at 60 to 76 columns. */
const BASE64_LINE_BREAK = /(?=[\r\n\\])(?<=[\w+/]{60})(?:\r?\n|(?:\\r)?\\n)/g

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
  if (part.output.type !== 'content') return estimateToolOutput(part.output.value)
  return part.output.value.reduce(
    (sum, item) => sum + ('text' in item ? estimateToolOutput(item.text) : TOKENS_PER_FILE),
    0,
  )
}

/**
 * Counts a long run of base64 as one file. No field marks it: OpenAI's image tool returns it in `result`, Anthropic's
 * web fetch in `source.data`, and other tools as a data URL inside a string.
 */
function estimateToolOutput(value: unknown): number {
  const text = typeof value === 'string' ? value : (JSON.stringify(value) ?? '')
  const unwrapped = text.replaceAll(BASE64_LINE_BREAK, '')
  return estimateTokens(unwrapped.replaceAll(BASE64_RUN, (run) => run.slice(0, TOKENS_PER_FILE * BYTES_PER_TOKEN)))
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
  const reason = finish?.finishReason?.unified
  // Adapters also report 0 for missing usage. But a step that only hands over tool calls may really use no tokens, as
  // when code that runs at Anthropic calls a tool.
  const isRealZero = (tokens: number | undefined): boolean => tokens === 0 && reason === 'tool-calls'

  const reportedOutput = countOutputTokens(finish)
  const isComplete = !finish?.isCutOff && (readCount(outputTokens?.total) > 0 || isRealZero(outputTokens?.total))
  const output = isComplete ? reportedOutput : Math.max(reportedOutput, estimate.output)

  const cacheRead = readCount(inputTokens?.cacheRead)
  const cacheWrite = readCount(inputTokens?.cacheWrite)
  const input = Math.max(readCount(inputTokens?.total) - cacheRead - cacheWrite, 0) || readCount(inputTokens?.noCache)

  if (input + cacheRead + cacheWrite > 0 || isRealZero(inputTokens?.total))
    return priceTokens(price, { input, output, cacheRead, cacheWrite })
  if (finish && !finish.isCutOff && reason !== 'error') return priceTokens(price, { input: estimate.input, output })
  // Most of a long chat is cached, and stopping an answer should not cost more than finishing it.
  return priceTokens(price, { cacheRead: estimate.input, output })
}

/** The total should include reasoning. If it is the smaller of the two, the provider has counted them apart. */
export function countOutputTokens(finish: Finish | undefined): number {
  const total = readCount(finish?.usage?.outputTokens?.total)
  const reasoning = readCount(finish?.usage?.outputTokens?.reasoning)
  return reasoning > total ? total + reasoning : total
}

/** Returns 0 for anything but a positive number. */
export function readCount(tokens: unknown): number {
  return typeof tokens === 'number' && Number.isFinite(tokens) && tokens > 0 ? tokens : 0
}
