import { createTextStreamResponse, streamText, toTextStream, type TextStreamPart, type ToolSet } from 'ai'
import { fakeModel } from './fake-model'

export const MAX_PROMPT_LENGTH = 200
/** In credits, one for each token. It covers the answer, the instructions and the longest prompt. */
export const MAX_COST = 1000

export function generate(prompt: string, abortSignal: AbortSignal) {
  return streamText({
    model: fakeModel, // or any model of the AI SDK
    instructions: 'Write a short launch announcement for the product that the user describes.',
    prompt: prompt.slice(0, MAX_PROMPT_LENGTH),
    maxOutputTokens: 300,
    abortSignal, // without it, the provider goes on writing for a customer who has left
  }).stream
}

export function toResponse(stream: ReadableStream<TextStreamPart<ToolSet>>) {
  return createTextStreamResponse({ stream: toTextStream({ stream }) })
}
