/** Prints what some calls cost with version 6 of the AI SDK. */
import { generateText, streamText, wrapLanguageModel } from 'ai'
import type { LanguageModel } from 'ai'
import { MockLanguageModelV3 } from 'ai/test'
import { creditsMiddleware, InsufficientCreditsError } from 'billonce/ai'
import { createCredits } from 'billonce/credits'
import pg from 'pg'

const pool = new pg.Pool({ connectionString: process.argv[2] })
const credits = createCredits({ pool, schema: 'billonce' })
const prompt = 'p'.repeat(400)
const end = {
  finishReason: { unified: 'stop', raw: 'stop' },
  usage: {
    inputTokens: { total: 130, noCache: 130, cacheRead: 0, cacheWrite: 0 },
    outputTokens: { total: 7, text: 7, reasoning: 0 },
  },
} as const
const provider = new MockLanguageModelV3({
  doGenerate: { ...end, content: [], warnings: [] },
  doStream: async ({ abortSignal }) => ({
    stream: new ReadableStream({
      start(controller) {
        controller.enqueue({ type: 'text-start', id: 't' })
        controller.enqueue({ type: 'text-delta', id: 't', delta: 'a'.repeat(40) })
        if (abortSignal) return
        controller.enqueue({ type: 'finish', ...end })
        controller.close()
      },
    }),
  }),
})

async function measure(work: (model: LanguageModel) => PromiseLike<unknown>): Promise<number> {
  const account = crypto.randomUUID()
  await credits.grant(account, 2000, { operationId: 'pack' })
  const calls: Promise<unknown>[] = []
  const price = { input: 1, output: 4 }
  const middleware = creditsMiddleware({ credits, account, price, waitUntil: (call) => calls.push(call) })
  await work(wrapLanguageModel({ model: provider, middleware }))
  await Promise.all(calls)
  return 2000 - (await credits.balance(account)).available
}

const generated = await measure((model) => generateText({ model, prompt }))
const streamed = await measure((model) => streamText({ model, prompt }).toUIMessageStreamResponse().text())
const stop = new AbortController()
const stopped = await measure((model) =>
  streamText({ model, prompt, abortSignal: stop.signal, onChunk: () => stop.abort() }).consumeStream(),
)
const required = await measure((model) =>
  generateText({ model, messages: [{ role: 'user', content: [{ type: 'image', image: new Uint8Array(1e6) }] }] }),
).catch((error: unknown) => error instanceof InsufficientCreditsError && error.required)
console.log(JSON.stringify({ generated, streamed, stopped, required }))
await pool.end()
