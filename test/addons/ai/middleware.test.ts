/** The middleware with the real AI SDK and PostgreSQL. The models' token counts differ from the estimate throughout. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { generateText, jsonSchema, Output, stepCountIs, streamText, tool, ToolLoopAgent, toUIMessageStream } from 'ai'
import { MockLanguageModelV4 } from 'ai/test'
import { creditsMiddleware, InsufficientCreditsError } from 'billonce/ai'
import type { CreditsMiddlewareOptions } from 'billonce/ai'
import { describe, expect, onTestFinished, test } from 'vitest'
import type { CallParams } from '../../../src/addons/ai/cost.ts'
import { casesOfRun } from '../../support/length.ts'
import { nodeArguments } from '../../support/node-program.ts'
import { newDatabase } from '../../support/postgres.ts'
import { expectHeld, useLedgers } from '../credits/set-up.ts'
import { ANSWER, finish, generating, hang, PRICE, prompt, streaming, text, toolCall, withReasoning } from './models.ts'
import type { Script } from './models.ts'
import { openAccount, readAll } from './set-up.ts'

const ledgers = useLedgers(newDatabase)
const setUp = (granted?: number, options?: Partial<CreditsMiddlewareOptions>) =>
  openAccount(ledgers.setUp({}, 'ai').credits, granted, options)
const params: CallParams = { prompt: [{ role: 'system', content: prompt }] }
const createTools = (execute = () => Promise.resolve('found')) => ({
  search: tool({ inputSchema: jsonSchema<object>({ type: 'object' }), execute }),
})
const toolStep = [toolCall, finish(1000, 50, 'tool-calls')]
const fail = (): never => {
  throw new Error('broken')
}

describe('a finished call', () => {
  test('costs its usage each time that it is repeated', { tags: 'full' }, async () => {
    const { bill, getSpent } = await setUp()
    const model = bill(generating(finish(130, 7)))
    for (const spent of [158, 316]) {
      expect((await generateText({ model, prompt })).text).toBe(ANSWER)
      expect(await getSpent()).toBe(spent)
    }
  })

  const unusual = { unified: 'other', raw: 'eos' } as const
  const cached = finish(1000, 10, 'stop', { cacheRead: 600, cacheWrite: 300 })
  test.each(
    casesOfRun([
      ['cache reads and writes', { ...PRICE, cacheRead: 0.1, cacheWrite: 1.25 }, cached, 100 + 60 + 375 + 40],
      ['cached input without a price of its own', PRICE, cached, 1040],
      ['input without a total', PRICE, finish(undefined, 1, 'stop', { noCache: 7, cacheRead: 2 }), 13],
      ['fractions, rounded up once', { input: 0.1, output: 0.1 }, finish(11, 11), 3],
      ['fractions without floating-point error', { input: 0.07, output: 0 }, finish(100, 5), 7],
      ['usage above the hold', PRICE, finish(200_000, 1), 200_004],
      ['usage with an unusual finish reason', PRICE, { ...finish(130, 7), finishReason: unusual }, 158],
      ['missing usage by the estimate', PRICE, finish(), 140],
      ['usage of zero by the estimate', PRICE, finish(0, 0), 140],
      ['invalid usage by the estimate', PRICE, finish(NaN, -1), 140],
      ['estimated input at the full price', { ...PRICE, cacheRead: 0.1 }, finish(), 140],
      ['usage without a finish reason', PRICE, finish(130, 7, 'other'), 158],
      ['usage of zero before tool calls as free', PRICE, finish(0, 0, 'tool-calls'), 0],
      ['missing usage before tool calls by the estimate', PRICE, finish(undefined, undefined, 'tool-calls'), 140],
      ['reasoning that the total leaves out', PRICE, withReasoning(finish(7, 1), 340), 1371],
      ['reasoning that is the whole output', PRICE, withReasoning(finish(7, 340), 340), 1367],
    ]),
  )('prices %s', async (_, price, end, cost) => {
    const { bill, getSpent } = await setUp(undefined, { price })
    await generateText({ model: bill(generating(end)), prompt })
    expect(await getSpent()).toBe(cost)
  })

  test('without usage pays for its tool input', async () => {
    const { bill, getSpent } = await setUp()
    const model = new MockLanguageModelV4({ doGenerate: { ...finish(), content: [toolCall], warnings: [] } })
    await bill(model).doGenerate(params)
    expect(await getSpent()).toBe(112)
  })

  test('of a free model needs no credits, even after an overdraft', async () => {
    const { bill, getSpent, credits, account } = await setUp(0, { price: { input: 0, output: 0 } })
    await expectHeld(await credits.hold(account, 0, { operationId: 'job' })).settle(5)
    const model = generating(finish(130, 7))
    await generateText({ model: bill(model), prompt })
    expect(await getSpent()).toBe(5)
    expect(model.doGenerateCalls[0]?.maxOutputTokens).toBeUndefined()
  })

  test.each([undefined, 'Answer'])("is described as %s, or by the model's ID", async (description) => {
    const { bill, credits, account } = await setUp(undefined, { description })
    await generateText({ model: bill(generating(finish(130, 7))), prompt })
    expect((await credits.history(account)).entries[0]?.description).toBe(description ?? 'mock-model-id')
  })

  test('is settled although its stream is never read', async () => {
    const { bill, getSpent } = await setUp()
    const parts = [...text, finish(130, 7)]
    const { stream } = await bill(streaming(parts)).doStream(params)
    expect(await getSpent()).toBe(158)
    expect(await readAll(stream)).toEqual(parts)
  })

  test('survives a waitUntil that rejects', async () => {
    const { bill, errors } = await setUp(undefined, { waitUntil: () => Promise.reject(new Error('broken')) as never })

    expect(await streamText({ model: bill(streaming([...text, finish(130, 7)])), prompt }).text).toBe(ANSWER)
    expect(errors).toEqual([new Error('broken')])
  })

  test('survives a waitUntil that throws', async () => {
    const { bill, getSpent, errors } = await setUp(undefined, { waitUntil: fail })
    expect(await streamText({ model: bill(streaming([...text, finish(130, 7)])), prompt }).text).toBe(ANSWER)
    expect(await getSpent()).toBe(158)
    expect(errors).toEqual([new Error('broken')])
  })
})

describe('the hold', () => {
  test.each([
    { granted: 64_100, asked: undefined, sent: undefined },
    { granted: 64_099, asked: undefined, sent: 4096 },
    { granted: 17_000, asked: undefined, sent: 2112 },
    { granted: 30_000, asked: undefined, min: 5000, sent: 5000 },
    { granted: 4100, asked: 1000, sent: 1000 },
    { granted: 100_000, asked: 20_000, sent: 20_000 },
    { granted: 3000, asked: 1000, sent: 362 },
    { granted: 3000, asked: 1000, min: 700, sent: 700 },
    { granted: 1124, asked: 1000, sent: 256 },
    { granted: 140, asked: 10, sent: 10 },
  ])('allows $sent tokens of $asked with $granted credits', { tags: 'full' }, async ({ granted, asked, min, sent }) => {
    const { bill, getBalance } = await setUp(granted, { minOutputTokens: min })
    const generator = generating(finish(1, 1), async () =>
      expect((await getBalance()).held).toBe(100 + 4 * (sent ?? 4096)),
    )
    const limit = asked === undefined ? {} : { maxOutputTokens: asked }
    await generateText({ model: bill(generator), prompt, ...limit })
    expect(generator.doGenerateCalls).toMatchObject([{ maxOutputTokens: sent }])
  })

  test.each([
    [1000, 1124],
    [10, 140],
  ])('for %i tokens fails below %i credits, before the provider is called', async (maxOutputTokens, required) => {
    const { bill, getSpent } = await setUp(required - 1)
    const model = generating(finish(1, 1))
    const error = { code: 'ERR_INSUFFICIENT_CREDITS', balance: required - 1, required }
    await expect(generateText({ model: bill(model), prompt, maxOutputTokens })).rejects.toMatchObject(error)
    expect(await getSpent()).toBe(0)
    expect(model.doGenerateCalls).toEqual([])
  })

  test('leaves room for the answer to a prompt that costs half of the balance', async () => {
    const { bill } = await setUp()
    const model = generating(finish(1, 1))
    await generateText({ model: bill(model), prompt: prompt.repeat(500) })
    expect(model.doGenerateCalls).toMatchObject([{ maxOutputTokens: 4096 }])
  })

  const thinking = { type: 'enabled', budgetTokens: 10_000 }
  test.each([
    { provider: 'anthropic.messages', options: { thinking }, above: 10_000 },
    { provider: 'anthropic.messages', options: { thinking: { type: 'enabled' } }, above: 1024 },
    { provider: 'anthropic.messages', options: { thinking: { ...thinking, type: 'disabled' } } },
    { provider: 'gateway', name: 'anthropic', options: { thinking }, above: 10_000 },
    { provider: 'amazon-bedrock', options: { reasoningConfig: thinking }, above: 10_000 },
    { provider: 'alibaba.chat', options: { thinkingBudget: 500 }, above: 500 },
    { provider: 'alibaba.chat', options: { thinkingBudget: 500, enableThinking: false } },
    { provider: 'fireworks.chat', options: { thinking }, within: 10_000 },
    { provider: 'openai.responses', name: 'anthropic', options: { thinking } },
    { provider: 'cohere.chat', options: { thinking: { tokenBudget: 500 } }, within: 500 },
    { provider: 'google.generative-ai', options: { thinkingConfig: { thinkingBudget: 500 } }, within: 500 },
    { provider: 'google.generative-ai', options: { thinkingConfig: { thinkingBudget: -1 } } },
  ])(
    'covers the thinking budget of $provider in $options',
    { tags: 'full' },
    async ({ provider, name, options, above = 0, within = 0 }) => {
      const { bill, getBalance } = await setUp()
      const heldTokens: number[] = []
      const generator = generating(finish(1, 1), async () => heldTokens.push(((await getBalance()).held - 100) / 4))
      const model = bill(Object.assign(generator, { provider }))
      const call = { ...params, providerOptions: { other: {}, [name ?? provider.split('.')[0]!]: options } }

      await model.doGenerate(call)
      await model.doGenerate({ ...call, maxOutputTokens: 1000 })
      expect(heldTokens).toEqual([4096 + above + within, 1000 + above])
    },
  )

  test('pays for the thinking budget before the answer', async () => {
    const model = generating(finish(1, 1))
    const call = { ...params, providerOptions: { anthropic: { thinking } } }
    await expect((await setUp(5000)).bill(model).doGenerate(call)).rejects.toMatchObject({ required: 41_124 })
    await (await setUp(48_100)).bill(model).doGenerate(call)
    expect(model.doGenerateCalls).toMatchObject([{ maxOutputTokens: 1000 }])
  })

  const base64 = Buffer.alloc(1.5e6, 'fbffbf123456', 'hex').toString('base64')
  const dataUrl = { type: 'text', text: `data:image/png;base64,${base64}` } as const
  const wrapped = base64.replaceAll(/.{76}/g, '$&\n')
  const file = { type: 'file', mediaType: 'image/png', data: { type: 'data', data: 'A'.repeat(2e6) } } as const
  const result = { type: 'tool-result', toolCallId: 'c', toolName: 'search' } as const
  test.each<[string, (CallParams['prompt'][number] & { role: 'assistant' })['content'][number], number]>([
    ['an image, whatever its size', file, 1000],
    ["a tool's image", { ...result, output: { type: 'content', value: [file, { type: 'text', text: prompt }] } }, 1100],
    ["a tool's result", { ...result, output: { type: 'json', value: [prompt] } }, 101],
    ['base64 in JSON', { ...result, output: { type: 'json', value: [{ result: base64 }, base64] } }, 2005],
    ['a data URL', { ...result, output: { type: 'content', value: [dataUrl] } }, 1006],
    ['wrapped base64', { ...result, output: { type: 'text', value: wrapped } }, 1000],
    ['wrapped base64 in JSON', { ...result, output: { type: 'json', value: [wrapped] } }, 1001],
    ["a tool's long list", { ...result, output: { type: 'text', value: 'cat\n'.repeat(5000) } }, 5000],
    ["a tool's input", { ...toolCall, input: [prompt] }, 101],
    ['Japanese', { type: 'text', text: '猫'.repeat(100) }, 75],
  ])('estimates %s', { tags: 'full' }, async (_, part, tokens) => {
    const { bill } = await setUp(0)
    const call = bill(streaming([])).doStream({ prompt: [{ role: 'assistant', content: [part] }] })
    await expect(call).rejects.toMatchObject({ required: 1024 + tokens })
  })

  test('estimates the schemas of tools and output', async () => {
    const { bill } = await setUp(0)
    const schema = jsonSchema({ description: prompt.repeat(10) })
    const schemas = {
      tools: { search: tool({ inputSchema: schema, execute: () => 'found' }) },
      output: Output.object({ schema }),
    }
    const call = generateText({ model: bill(streaming([])), prompt, ...schemas })

    await expect(call).rejects.toMatchObject({ required: expect.closeTo(1124 + 2000, -2) })
  })

  test.each(
    casesOfRun([
      [100_000, 20],
      [10_000, 2],
    ]),
  )('keeps 20 calls at once within %i credits', async (granted, minServed) => {
    const { bill, getSpent } = await setUp(granted)
    const model = new MockLanguageModelV4({
      doGenerate: (call) => generating(finish(100, call.maxOutputTokens)).doGenerate(call),
    })
    const calls = Array.from({ length: 20 }, () => generateText({ model: bill(model), prompt, maxOutputTokens: 1000 }))

    const errors = (await Promise.allSettled(calls)).flatMap((end) => (end.status === 'rejected' ? [end.reason] : []))
    const costs = model.doGenerateCalls.map((call) => 100 + 4 * call.maxOutputTokens!)
    expect(costs.length).toBeGreaterThanOrEqual(minServed)
    expect(errors).toEqual(Array(20 - costs.length).fill(expect.any(InsufficientCreditsError)))
    expect(await getSpent()).toBe(costs.reduce((sum, cost) => sum + cost))
    expect(await getSpent()).toBeLessThanOrEqual(granted)
  })
})

describe('a call that does not finish', () => {
  const error = { type: 'error', error: 'overloaded' } as const
  const toolInput = { type: 'tool-input-delta', id: 'c', delta: toolCall.input } as const
  test.each<[string, number, Script]>([
    ['ends without finish', 140, text],
    ['is cut off with an early count', 170, [...text, finish(130, 1, 'interrupted')]],
    ['reports an error after text', 140, [...text, error, finish(undefined, undefined, 'error')]],
    ['reports an error after hidden reasoning', 330, [error, finish(130, 50, 'error')]],
    ['reports an error and only reasoning', 330, [error, withReasoning(finish(130, 0, 'error'), 50)]],
    ['reports only an error', 0, [error, finish(undefined, undefined, 'error')]],
    ['breaks before any output', 100, [fail]],
    ['breaks in its reasoning', 140, [{ type: 'reasoning-delta', id: 'r', delta: ANSWER }, fail]],
    ['breaks in tool input', 112, [toolInput, fail]],
    ['breaks after a streamed tool call', 112, [toolInput, toolCall, fail]],
    ['breaks after a whole tool call', 112, [toolCall, fail]],
  ])('and %s costs %i', async (_, cost, script) => {
    const { bill, getSpent } = await setUp()
    await bill(streaming(script)).doStream(params)
    expect(await getSpent()).toBe(cost)
  })

  test.each<[string, Script]>([
    ['breaks', [fail]],
    ['is cut off', [finish(undefined, undefined, 'other')]],
    ['fails at the provider', [{ ...finish(), finishReason: { unified: 'error', raw: 'server_error' } }]],
  ])("and %s pays the cache's price for its input", async (_, end) => {
    const { bill, getSpent } = await setUp(undefined, { price: { ...PRICE, cacheRead: 0.1 } })
    await bill(streaming([...text, ...end])).doStream(params)
    expect(await getSpent()).toBe(50)
  })

  test('delivers the billed parts to a slow reader before the error', async () => {
    const { bill, getSpent } = await setUp()
    const { stream } = await bill(streaming([...text, fail])).doStream(params)
    await getSpent()
    const parts: unknown[] = []
    await expect(readAll(stream, parts)).rejects.toThrow('broken')
    expect(parts).toEqual(text)
  })

  test('cancels the provider when its stream is canceled', async () => {
    const { bill, getSpent } = await setUp()
    const model = streaming([...text, hang])
    for await (const part of (await bill(model).doStream(params)).stream) if (part.type === 'text-delta') break
    expect(await getSpent()).toBe(140)
    expect(model.cancels).toBe(1)
  })

  test('fails its stream if it is stopped as the response arrives', async () => {
    const { bill, getSpent } = await setUp()
    const stop = new AbortController()
    const doStream = () => {
      stop.abort()
      return streaming([hang]).doStream(params)
    }
    const model = bill(new MockLanguageModelV4({ doStream }))

    const { stream } = await model.doStream({ ...params, abortSignal: stop.signal })
    await expect(readAll(stream)).rejects.toBe(stop.signal.reason)
    expect(await getSpent()).toBe(100)
  })

  test('is free if it is stopped before it is sent', async () => {
    const { bill, getSpent } = await setUp()
    const model = streaming(text)
    await expect(bill(model).doStream({ ...params, abortSignal: AbortSignal.abort('stop') })).rejects.toBe('stop')
    expect(await getSpent()).toBe(0)
    expect(model.doStreamCalls).toEqual([])
  })

  test('costs its estimate after its process is killed', { tags: 'full' }, async () => {
    const { account, getBalance } = await setUp()
    const program = [join(import.meta.dirname, 'programs/killed.ts'), ledgers.getServer().url, 'ai', account]
    const child = spawn(process.execPath, [...nodeArguments, ...program], { stdio: 'inherit' })
    onTestFinished(() => void child.kill('SIGKILL'))
    expect(await once(child, 'close')).toEqual([null, 'SIGKILL'])
    await expect.poll(getBalance, { timeout: 10_000 }).toMatchObject({ available: 100_000 - 140, held: 0 })
  })
})

describe('an agent', () => {
  test('pays for each step, and for a model that its tool calls', { tags: 'full' }, async () => {
    const { bill, getSpent } = await setUp()
    const tools = createTools(async () => (await generateText({ model: bill(generating(finish(30, 5))), prompt })).text)
    const agent = new ToolLoopAgent({ model: bill(streaming(toolStep, [...text, finish(130, 7)])), tools })
    expect(await (await agent.stream({ prompt })).text).toBe(ANSWER)
    expect(await getSpent()).toBe(1200 + 50 + 158)
  })

  test('that is stopped in its fourth step pays for three, and the estimate', { tags: 'full' }, async () => {
    const { bill, getSpent } = await setUp(undefined, { price: { ...PRICE, cacheRead: 0 } })
    const stop = new AbortController()
    const model = streaming(toolStep, toolStep, toolStep, [...text, () => stop.abort(), hang])
    const agent = new ToolLoopAgent({ model: bill(model), tools: createTools() })
    await (await agent.stream({ prompt, abortSignal: stop.signal })).consumeStream()
    expect(await getSpent()).toEqual(3 * 1200 + 40)
    expect(model.cancels).toBe(1)
  })

  test.each([
    { granted: 4500, limits: [547, 397, 256], left: 900 },
    { granted: 5, limits: [], left: 5 },
  ])('tells a UI message stream when $granted credits have run out', async ({ granted, limits, left }) => {
    const { bill, getSpent } = await setUp(granted)
    const model = streaming(toolStep)
    const settings = { prompt, tools: createTools(), stopWhen: stepCountIs(5), onError() {} }
    const { stream } = streamText({ model: bill(model), ...settings })
    const onError = (error: unknown) => (error instanceof InsufficientCreditsError ? `${error.balance} left` : 'failed')

    const chunks = await readAll(toUIMessageStream({ stream, onError }))
    expect(chunks).toContainEqual({ type: 'error', errorText: `${left} left` })
    expect(model.doStreamCalls.map((call) => call.maxOutputTokens)).toEqual(limits.map((n) => expect.closeTo(n, -1)))
    expect(await getSpent()).toBe(granted - left)
  })
})

test.each<[string, object]>([
  ['credits', { credits: undefined }],
  ['account', { account: undefined }],
  ['price', { price: 4 }],
  ['price.output', { price: { input: 1 } }],
  ['price.input', { price: { ...PRICE, input: -1 } }],
  ['price.cacheRead', { price: { ...PRICE, cacheRead: NaN } }],
  ['price.cached', { price: { ...PRICE, cached: 1 } }],
  ['minOutputTokens', { minOutputTokens: 0 }],
  ['waitUntil', { waitUntil: {} }],
  ['onError', { onError: 'log' }],
  ['operationId', { operationId: 'job' }],
])('rejects an invalid %s', (field, options) => {
  const create = () => creditsMiddleware({ credits: ledgers.setUp().credits, account: 'a', price: PRICE, ...options })
  expect(create).toThrow(expect.objectContaining({ code: 'ERR_INVALID_INPUT', field }))
})

test('rejects a model of ai 5, whose usage it cannot read', async () => {
  const { middleware } = await setUp()
  const model = Object.defineProperty(generating(finish()), 'specificationVersion', { value: 'v2' })
  const call = middleware.wrapGenerate?.({ model, params, doGenerate: fail, doStream: fail })
  await expect(call).rejects.toMatchObject({ field: 'model' })
})
