/** Scripted models. At `PRICE`, the estimate of `prompt` is 100 credits, and that of `text` is 40. */
import { MockLanguageModelV4 } from 'ai/test'
import type { Finish, StreamPart } from '../../../src/addons/ai/cost.ts'

export const PRICE = { input: 1, output: 4 }
export const prompt = 'p'.repeat(400)
export const ANSWER = 'a'.repeat(40)
export const text: StreamPart[] = [
  { type: 'text-start', id: 't' },
  { type: 'text-delta', id: 't', delta: ANSWER },
  { type: 'text-end', id: 't' },
]
export const toolCall = { type: 'tool-call', toolCallId: 'c', toolName: 'search', input: '{"q":"cats"}' } as const

export function finish(
  input?: number,
  output?: number,
  unified: Finish['finishReason']['unified'] = 'stop',
  inputDetails: Partial<Finish['usage']['inputTokens']> = {},
): StreamPart & Finish {
  const inputTokens = { total: input, noCache: undefined, cacheRead: undefined, cacheWrite: undefined, ...inputDetails }
  const outputTokens = { total: output, text: undefined, reasoning: undefined }
  return { type: 'finish', finishReason: { unified, raw: undefined }, usage: { inputTokens, outputTokens } }
}

export function withReasoning(end: StreamPart & Finish, reasoning: number): StreamPart & Finish {
  return { ...end, usage: { ...end.usage, outputTokens: { ...end.usage.outputTokens, reasoning } } }
}

/** The parts of one stream. A function runs when its turn comes, and may wait or throw. */
export type Script = (StreamPart | (() => unknown))[]
export const hang = (): Promise<never> => new Promise(() => {})

/** Plays one script for each call, and then repeats the last. It ignores the abort signal. */
export function streaming(...scripts: Script[]): MockLanguageModelV4 & { cancels: number } {
  const doStream = () => {
    const steps = [...(scripts.length > 1 ? scripts.shift()! : scripts[0]!)]
    const pull = async (controller: ReadableStreamDefaultController<StreamPart>) => {
      let step = steps.shift()
      for (; typeof step === 'function'; step = steps.shift()) await step()
      if (step) controller.enqueue(step)
      else controller.close()
    }
    const cancel = (): void => void (model.cancels += 1)
    return Promise.resolve({ stream: new ReadableStream({ pull, cancel }, { highWaterMark: 0 }) })
  }
  const model = Object.assign(new MockLanguageModelV4({ doStream }), { cancels: 0 })
  return model
}

export function generating(end: Finish, work: () => unknown = () => {}): MockLanguageModelV4 {
  return new MockLanguageModelV4({
    async doGenerate() {
      await work()
      return { ...end, content: [{ type: 'text', text: ANSWER }], warnings: [] }
    },
  })
}
