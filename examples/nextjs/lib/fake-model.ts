import { simulateReadableStream } from 'ai'
import { MockLanguageModelV4 } from 'ai/test'

/** Puts the prompt into a fixed text, and streams that. It counts three characters as one token. */
export const fakeModel = new MockLanguageModelV4({
  async doStream({ prompt }) {
    const parts = prompt.flatMap((message) => (message.role === 'user' ? message.content : []))
    const product = parts.map((part) => (part.type === 'text' ? part.text : '')).join('')
    const instructions = prompt.map((message) => (message.role === 'system' ? message.content : '')).join('')
    const answer = write(product)
    const words = answer.split(/(?<= )/)
    const usage = {
      inputTokens: {
        total: Math.ceil((instructions + product).length / 3),
        noCache: undefined,
        cacheRead: undefined,
        cacheWrite: undefined,
      },
      outputTokens: { total: Math.ceil(answer.length / 3), text: undefined, reasoning: undefined },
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
