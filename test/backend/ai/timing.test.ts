/** Silent calls and outages of the ledger, in virtual time. PGlite's clock follows the faked `Date`. */
import { PGlite } from '@electric-sql/pglite'
import { generateText, streamText } from 'ai'
import { JournalUnavailableError } from 'billonce'
import { createCredits } from 'billonce/credits'
import { pglitePool } from 'billonce/testing'
import { afterAll, afterEach, beforeAll, expect, test, vi } from 'vitest'
import { ANSWER, finish, generating, prompt, streaming, text } from './models.ts'
import { openAccount, readAll } from './set-up.ts'

const pglite = new PGlite()
const pool = pglitePool(pglite)
beforeAll(() => pglite.waitReady, 60_000)
afterEach(() => void vi.useRealTimers())
afterAll(() => pglite.close())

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
  expect([await Promise.all(answers), await getSpent()]).toEqual([[ANSWER, ANSWER], 316])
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

test('settles after a short outage, and only then passes finish on', async () => {
  const { bill, startOutage, getSpent, errors } = await setUp()
  const model = bill(streaming([...text, () => startOutage(20_000), finish(500, 100)]))
  const parts: { type: string }[] = []
  const reading = readAll((await model.doStream({ prompt: [] })).stream, parts)
  await advance(19_000)
  expect(parts.at(-1)?.type).toBe('text-end')
  await advance(8000)
  await reading
  expect([parts.at(-1)?.type, await getSpent(), errors[0]]).toEqual([
    'finish',
    900,
    expect.any(JournalUnavailableError),
  ])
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
  expect([await failure, await getSpent()]).toEqual(['Error: refused', 0])
})

test('a long outage does not fail the answer, whose hold times out at the stored estimate', async () => {
  const { bill, startOutage, getSpent } = await setUp()
  const model = generating(finish(500, 100), () => sleep(2000).then(() => startOutage(60_000)))
  const answer = generateText({ model: bill(model), prompt })
  await advance(40_000)
  expect((await answer).text).toBe(ANSWER)
  await advance(30_000)
  expect(await getSpent()).toBe(100)
})
