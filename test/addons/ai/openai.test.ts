/** The middleware around OpenAI's real adapter, against a local server. */
// @module-tag full
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { json } from 'node:stream/consumers'
import { createOpenAI } from '@ai-sdk/openai'
import { generateText, streamText } from 'ai'
import { expect, onTestFinished, test } from 'vitest'
import { newDatabase } from '../../support/postgres.ts'
import { useLedgers } from '../credits/set-up.ts'
import { ANSWER, PRICE, prompt } from './models.ts'
import { openAccount } from './set-up.ts'

type Respond = (response: ServerResponse) => unknown

const ledgers = useLedgers(newDatabase)
const event = (data: object): string => `data: ${JSON.stringify(data)}\n\n`
const usage = { prompt_tokens: 130, completion_tokens: 7, prompt_tokens_details: { cached_tokens: 60 } }
const TEXT = event({ choices: [{ index: 0, delta: { content: ANSWER } }] })
const END = `${event({ choices: [{ index: 0, delta: {}, finish_reason: 'stop' }], usage })}data: [DONE]\n\n`
const error = { message: 'Overloaded', type: 'server_error' }
const refuse: Respond = (response) => response.writeHead(429, { 'retry-after-ms': '1' }).end(JSON.stringify({ error }))

async function setUp(...responses: Respond[]) {
  const requests: unknown[] = []
  const server = createServer((request, response) => {
    void json(request).then((body) => responses[requests.push(body) - 1]?.(response))
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  onTestFinished(() => server.close().closeAllConnections())
  const openai = createOpenAI({ apiKey: 'test', baseURL: `http://127.0.0.1:${(server.address() as AddressInfo).port}` })
  const price = { ...PRICE, cacheRead: 0.5 }
  const { bill, getSpent } = await openAccount(ledgers.setUp({}, 'ai').credits, 3000, { price })
  return { model: bill(openai.chat('gpt-4o')), requests, getSpent }
}

test("sends the lowered limit, and bills only the SDK's last retry", async () => {
  const { model, requests, getSpent } = await setUp(refuse, refuse, (response) => response.end(TEXT + END))
  expect(await streamText({ model, prompt }).text).toBe(ANSWER)
  expect(requests).toMatchObject([{ max_tokens: 362 }, { max_tokens: 362 }, { max_tokens: 362 }])
  expect(await getSpent()).toBe(70 + 30 + 28)
})

test.each<[string, number, Respond]>([
  ['is cut off cleanly', 90, (response) => response.end(TEXT)],
  ['has only an error event', 0, (response) => response.end(event({ error }))],
  ['gets no response', 0, (response) => response.destroy()],
])('a stream that %s costs %i', async (_, cost, respond) => {
  const { model, getSpent } = await setUp(respond)
  await streamText({ model, prompt, maxRetries: 0, onError() {} }).consumeStream()
  expect(await getSpent()).toBe(cost)
})

test.each(['client', 'server'])('a stream that the %s breaks off costs the estimate', async (side) => {
  const stop = new AbortController()
  let breakOff = (): unknown => stop.abort()
  const { model, getSpent } = await setUp((response) => {
    response.write(TEXT)
    if (side === 'server') breakOff = () => response.destroy()
  })
  const onChunk = ({ chunk }: { chunk: { type: string } }) => void (chunk.type === 'text-delta' && breakOff())

  await streamText({ model, prompt, abortSignal: stop.signal, onChunk, onError() {} }).consumeStream()
  expect(await getSpent()).toBe(90)
})

test('generateText pays for its input if the response breaks, or if it is stopped', async () => {
  const stop = new AbortController()
  const { model, getSpent } = await setUp(
    (response) => response.end('{"choices":'),
    () => stop.abort(),
  )

  await expect(generateText({ model, prompt, maxRetries: 0 })).rejects.toMatchObject({ statusCode: 200 })
  expect(await getSpent()).toBe(50)
  await expect(generateText({ model, prompt, abortSignal: stop.signal })).rejects.toMatchObject({ name: 'AbortError' })
  expect(await getSpent()).toBe(100)
})
