/** Reads a call's explicit thinking budget from its `providerOptions`, where each provider has its own field. */
import { readCount } from './cost.ts'
import type { CallParams } from './cost.ts'

/** In tokens. */
export interface ThinkingBudget {
  /** What the model may use on top of `maxOutputTokens`. */
  readonly aboveLimit: number
  /** What counts towards `maxOutputTokens`, and so matters only for a call without it. */
  readonly withinLimit: number
}

interface ThinkingOptions {
  /** Anthropic and Fireworks have `budgetTokens`, and Cohere has `tokenBudget`. */
  readonly thinking?: { readonly type?: unknown; readonly budgetTokens?: unknown; readonly tokenBudget?: unknown }
  /** Amazon Bedrock. */
  readonly reasoningConfig?: { readonly type?: unknown; readonly budgetTokens?: unknown }
  /** Google, whose limit includes thinking: https://github.com/googleapis/python-genai/issues/2062 */
  readonly thinkingConfig?: { readonly thinkingBudget?: unknown }
  /** Alibaba. */
  readonly thinkingBudget?: unknown
  readonly enableThinking?: unknown
}

/** What Anthropic's adapter sends if thinking is enabled without a budget. */
const DEFAULT_BUDGET_TOKENS = 1024
/** Adapters that read only their own options, and never add `budgetTokens` to the limit. */
const KEEPS_LIMIT = /\.(?:chat|responses|generative-ai)$/

/** In doubt, the options of all providers count: a gateway forwards them, and Anthropic's adapter can have any name. */
export function readThinkingBudget({ providerOptions }: CallParams, provider: string): ThinkingBudget {
  const above: unknown[] = []
  const within: unknown[] = []

  for (const [name, options] of Object.entries<ThinkingOptions | undefined>(providerOptions ?? {})) {
    // Applications often pass the same options to all their models.
    if (KEEPS_LIMIT.test(provider) && !provider.replaceAll('.', '').includes(name.toLowerCase())) continue

    const thinking = options?.reasoningConfig ?? options?.thinking
    if (thinking?.type === 'enabled') {
      // The adapters for Anthropic and Bedrock send the sum of the limit and the budget:
      // https://github.com/vercel/ai/blob/main/packages/anthropic/src/anthropic-language-model.ts
      if (KEEPS_LIMIT.test(provider)) within.push(thinking.budgetTokens)
      else above.push(thinking.budgetTokens ?? DEFAULT_BUDGET_TOKENS)
    }

    within.push(options?.thinkingConfig?.thinkingBudget, options?.thinking?.tokenBudget)
    // Unverified whether Alibaba's limit covers its budget, so assume the case that could overdraw.
    if (options?.enableThinking !== false) above.push(options?.thinkingBudget)
  }

  return { aboveLimit: Math.max(0, ...above.map(readCount)), withinLimit: Math.max(0, ...within.map(readCount)) }
}
