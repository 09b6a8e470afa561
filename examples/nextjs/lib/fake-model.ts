import { simulateReadableStream } from 'ai'
import { MockLanguageModelV4 } from 'ai/test'

/** Puts the prompt into a fixed text, and streams that. It counts each word as one token. */
export const fakeModel = new MockLanguageModelV4({
  async doStream({ prompt }) {
    const parts = prompt.flatMap((message) => (message.role === 'user' ? message.content : []))
    const product = parts.map((part) => (part.type === 'text' ? part.text : '')).join('')
    const words = write(product).split(/(?<= )/)
    const usage = {
      inputTokens: {
        total: product.split(' ').length,
        noCache: undefined,
        cacheRead: undefined,
        cacheWrite: undefined,
      },
      outputTokens: { total: words.length, text: undefined, reasoning: undefined },
    }
    const chunks = [
      { type: 'text-start', id: '1' } as const,
      ...words.map((delta) => ({ type: 'text-delta', id: '1', delta }) as const),
      { type: 'text-end', id: '1' } as const,
      { type: 'finish', finishReason: { unified: 'stop', raw: undefined }, usage } as const,
    ]
    return { stream: simulateReadableStream({ chunks, chunkDelayInMs: 60 }) }
  },
})

function write(product: string) {
  return `Today we are launching ${product}.

We built it because we needed it ourselves, and we kept it small on purpose. It does one job, it takes a minute to set up, and then it stays out of your way.

Try it this week, and tell us what is missing. We read every reply.`
}
