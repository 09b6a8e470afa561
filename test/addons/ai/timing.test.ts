/** Silent calls, waiting calls and outages of the ledger, in virtual time. PGlite's clock follows the faked `Date`. */
// @module-tag full
import { generateText, streamText } from 'ai'
import { JournalUnavailableError } from 'billonce'
import { createCredits } from 'billonce/credits'
import { pglitePool } from 'billonce/testing'
import { afterEach, describe, expect, test, vi } from 'vitest'
import { expectHeld } from '../credits/set-up.ts'
import { getEmptyPglite } from '../../support/pglite.ts'
import { ANSWER, finish, generating, prompt, streaming, text } from './models.ts'
import { openAccount, readAll } from './set-up.ts'

const pool = pglitePool(await getEmptyPglite())
afterEach(() => void vi.useRealTimers())

const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms))

async function setUp() {
  let downUntilMs = 0
  const connect = () =>
    Date.now() < downUntilMs
      ? Promise.reject(Object.assign(new Error('The disk is full.'), { code: '53100' }))
      : pool.connect()
  const user = await openAccount(createCredits({ pool: { connect }, schema: 'ai', onError() {} }))
  vi.useFakeTimers({ toFake: ['Date', 'performance', 'setTimeout', 'clearTimeout', 'setInterval', 'clearInterval'] })
  return { ...user, startOutage: (ms: number) => (downUntilMs = Date.now() + ms) }
}

/** Advances in steps, between which the database can respond. */
async function advance(ms: number): Promise<void> {
  for (let passedMs = 0; passedMs < ms; passedMs += 500) await vi.advanceTimersByTimeAsync(500)
}

test('silent calls keep their holds, and leave no timer behind', async () => {
  const { bill, getBalance, getSpent } = await setUp()
  const think = () => sleep(150_000)
  const answers = [
    generateText({ model: bill(generating(finish(130, 7), think)), prompt }).then((result) => result.text),
    streamText({ model: bill(streaming([think, ...text, finish(130, 7)])), prompt }).text,
  ]

  await advance(140_000)
  expect((await getBalance()).held).toBe(2 * (100 + 4 * 4096))

  await advance(30_000)
  expect(vi.getTimerCount()).toBe(0)
  expect(await Promise.all(answers)).toEqual([ANSWER, ANSWER])
  expect(await getSpent()).toBe(316)
})

test('serves 20 small calls at once, of which only those with enough credits left go without a limit', async () => {
  const { bill, getSpent } = await setUp()
  const model = generating(finish(20, 10), () => sleep(1000))
  const answers = Promise.all(Array.from({ length: 20 }, () => generateText({ model: bill(model), prompt })))

  await advance(500)
  expect(model.doGenerateCalls.filter((call) => call.maxOutputTokens === undefined)).toHaveLength(3)

  await advance(6000)
  await answers
  expect(await getSpent()).toBe(20 * 60)
})

describe('a call whose credits are held', () => {
  async function startWaiting() {
    const { bill, credits, account, startOutage } = await setUp()
    const hold = expectHeld(await credits.hold(account, 99_900, { operationId: 'running' }))
    const [model, stop, onEnd] = [generating(finish(1, 1)), new AbortController(), vi.fn<(end: unknown) => void>()]
    bill(model).doGenerate({ prompt: [], maxOutputTokens: 20_000, abortSignal: stop.signal }).then(onEnd, onEnd)
    await advance(3000)
    expect(onEnd).not.toHaveBeenCalled()
    return { hold, model, stop, onEnd, startOutage }
  }

  test('starts with its own limit when they come back', async () => {
    const { hold, model } = await startWaiting()
    await hold.settle(20_000)
    await advance(500)
    expect(model.doGenerateCalls).toMatchObject([{ maxOutputTokens: 20_000 }])
  })

  test('throws as soon as they are spent', async () => {
    const { hold, onEnd } = await startWaiting()
    await hold.settle(99_000)
    await advance(500)
    expect(onEnd.mock.calls).toMatchObject([[{ balance: 1000, required: 1024 }]])
  })

  test('throws after ten seconds', async () => {
    const { onEnd } = await startWaiting()
    await advance(6500)
    expect(onEnd).not.toHaveBeenCalled()
    await advance(1000)
    expect(onEnd.mock.calls).toMatchObject([[{ code: 'ERR_INSUFFICIENT_CREDITS', balance: 100 }]])
  })

  test('throws when it is aborted', async () => {
    const { stop, onEnd } = await startWaiting()
    stop.abort('stop')
    await advance(500)
    expect(onEnd).toHaveBeenCalledWith('stop')
  })

  test('throws when the ledger fails', async () => {
    const { startOutage, onEnd } = await startWaiting()
    startOutage(60_000)
    await advance(500)
    expect(onEnd).toHaveBeenCalledWith(expect.any(JournalUnavailableError))
  })
})

test('a call gives up after ten seconds if other calls keep taking the credits first', async () => {
  const { credits } = await setUp()
  const hold: typeof credits.hold = async (account, amount, options) => {
    const rival = expectHeld(await credits.hold(account, 99_900, { operationId: crypto.randomUUID() }))
    const result = await credits.hold(account, amount, options)
    await sleep(4000)
    await rival.settle(0)
    return result
  }
  const { bill, getSpent } = await openAccount({ ...credits, hold })
  const model = generating(finish(1, 1))
  const onEnd = vi.fn<(end: unknown) => void>()

  bill(model).doGenerate({ prompt: [] }).then(onEnd, onEnd)
  await advance(15_000)

  expect(onEnd.mock.calls).toMatchObject([[{ code: 'ERR_INSUFFICIENT_CREDITS', balance: 100, required: 1024 }]])
  expect(model.doGenerateCalls).toEqual([])
  expect(await getSpent()).toBe(0)
})

test('no call starts while the ledger is down', async () => {
  const { bill, startOutage } = await setUp()
  const model = generating(finish(130, 7))
  startOutage(60_000)
  await expect(generateText({ model: bill(model), prompt, maxOutputTokens: 9 })).rejects.toThrow(
    JournalUnavailableError,
  )
  expect(model.doGenerateCalls).toEqual([])
})

test('ends a stream two seconds into an outage, and settles afterwards', async () => {
  const { bill, startOutage, getSpent, errors } = await setUp()
  const model = bill(streaming([...text, () => startOutage(20_000), finish(500, 100)]))
  const parts: { type: string }[] = []

  const reading = readAll((await model.doStream({ prompt: [] })).stream, parts)
  await advance(1500)
  expect(parts.at(-1)?.type).toBe('text-end')

  await advance(1000)
  await reading
  await advance(25_000)
  expect(parts.at(-1)?.type).toBe('finish')
  expect(await getSpent()).toBe(900)
  expect(errors[0]).toEqual(expect.any(JournalUnavailableError))
})

test('a refusal during a short outage is free', async () => {
  const { bill, startOutage, getSpent } = await setUp()
  const model = generating(finish(), async () => {
    await sleep(2000)
    startOutage(5000)
    throw new Error('refused')
  })
  const failure = generateText({ model: bill(model), prompt }).catch(String)

  await advance(15_000)
  expect(await failure).toBe('Error: refused')
  expect(await getSpent()).toBe(0)
})

test('a long outage does not fail the answer, whose hold times out at the stored estimate', async () => {
  const { bill, startOutage, getSpent } = await setUp()
  const model = generating(finish(500, 100), () => sleep(2000).then(() => startOutage(60_000)))
  const answer = generateText({ model: bill(model), prompt })
  await advance(5000)
  expect((await answer).text).toBe(ANSWER)
  await advance(65_000)
  expect(await getSpent()).toBe(100)
})
