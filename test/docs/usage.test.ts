/** Runs the batch format and the batch rules that docs/usage.md shows. */
import { fetchInBatches } from 'billonce/batch'
import type { BatchRules } from 'billonce/batch'
import { createFakeApi } from 'billonce/testing'
import ts from 'typescript'
import { describe, expect, test } from 'vitest'
import { blocksOf, textOf } from './markdown.ts'

test('the test kit’s fake server speaks the documented batch format', async () => {
  const [block] = blocksOf(textOf('docs/usage.md'), 'text')
  const [request = '', body = '', , , ...responseLines] = block?.code.split('\n') ?? []
  const { fetch } = createFakeApi()
  const response = await fetch(`https://api.test/${request.slice('POST '.length)}`, { method: 'POST', body })
  expect(await response.json()).toMatchObject(JSON.parse(responseLines.join('')) as object)
})

describe('the example batch rules', async () => {
  const block = blocksOf(textOf('docs/usage.md'), 'ts').find(({ code }) => code.includes('const eventBatches'))
  const { outputText } = ts.transpileModule(`${block?.code}\nexport default eventBatches`, {
    compilerOptions: { module: ts.ModuleKind.ESNext, target: ts.ScriptTarget.ES2022 },
  })
  const { default: own } = (await import(`data:text/javascript,${encodeURIComponent(outputText)}`)) as {
    default: BatchRules
  }
  /** Sends two events in one batch, and returns the result of each for this server response. */
  const sendTwo = async (answer: Response) => {
    const sent: unknown[] = []
    const inBatches = fetchInBatches(own, {
      fetch: async (_url, init) => (sent.push(JSON.parse(init?.body as string)), answer),
    })
    const post = async (key: string): Promise<string> => {
      const headers = { 'content-type': 'application/json', 'idempotency-key': key }
      const asked = inBatches('https://api.test/v1/usage', { method: 'POST', body: '{"n":1}', headers })
      const reply = await asked.catch(() => undefined)
      return reply ? `${reply.status} ${reply.headers.get('retry-after') ?? (await reply.text())}` : 'lost'
    }
    return { told: await Promise.all([post('a'), post('b')]), sent }
  }

  test('report success when the server accepts the whole batch', async () => {
    const { told, sent } = await sendTwo(Response.json({ accepted: 2 }))
    expect(told).toEqual(['200 {"id":"a"}', '200 {"id":"b"}'])
    const event = (id: string) => ({ transaction_id: id, properties: { n: 1 } })
    expect(sent).toEqual([{ events: [event('a'), event('b')] }])
  })

  test.each<[what: string, answer: Response]>([
    ['a login page', new Response('<h1>Sign in</h1>', { headers: { 'content-type': 'text/html' } })],
    ['unrelated JSON', Response.json({ ok: true })],
    ['a count that is less', Response.json({ accepted: 1 })],
  ])('do not treat %s as success', async (_what, answer) => {
    expect(await sendTwo(answer)).toMatchObject({ told: ['lost', 'lost'], sent: [{}] })
  })

  test.each([401, 429])('pass a %i and its Retry-After on to each event', async (status) => {
    const { told } = await sendTwo(new Response('', { status, headers: { 'retry-after': '30' } }))
    expect(told).toEqual([`${status} 30`, `${status} 30`])
  })

  test('treat a 422 as a rejection only if it comes from the billing API itself', () => {
    const ofTheirs = { status: 422, headers: { 'content-type': 'application/json' }, body: '' }
    expect([own.refusesWhole(ofTheirs), own.refusesWhole({ ...ofTheirs, headers: {} })]).toEqual([true, false])
  })
})
