/** Runs the GitHub and SQLite examples of docs/addons/inbox.md. compile.test.ts compiles its TypeScript. */
import { mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import type { EventSource } from 'billonce/inbox'
import { checkServer } from 'billonce/testing'
import { afterAll, expect, test, vi } from 'vitest'
import { removeTree } from '../support/files.ts'
import { blocksOf, textOf } from './markdown.ts'

const folder = mkdtempSync(join(tmpdir(), 'billonce-docs-'))
afterAll(() => removeTree(folder))

/** Runs the code block that contains this string. */
async function run(text: string, change: (code: string) => string): Promise<unknown> {
  const block = blocksOf(textOf('docs/addons/inbox.md'), 'ts').find(({ code }) => code.includes(text))
  const path = join(folder, `${text.replaceAll(/\W/g, '')}.ts`)
  writeFileSync(path, change(block?.code ?? expect.fail(`There is no block with ${text}.`)))
  return await import(/* @vite-ignore */ pathToFileURL(path).href)
}

async function runSqliteExample() {
  return (await run('DatabaseSync', (code) => code.replace('shop.sqlite', ':memory:'))) as {
    once: (account: string, key: string | null, body: string, work: () => object) => { status: number; answer: string }
  }
}

test('the SQLite example applies a request once', async () => {
  const { once } = await runSqliteExample()
  let effects = 0
  const work = (): object => ({ balance: 100 - (effects += 1) })
  const fail = (): never => {
    throw new Error('no')
  }

  expect(() => once('ada', 'a', '{}', fail)).toThrow('no')

  const answer = { status: 200, answer: '{"id":"a","balance":99}' }
  expect(once('ada', 'a', '{}', work)).toEqual(answer)
  expect(once('ada', 'a', '{}', work)).toEqual(answer)
  expect(once('ada', 'a', '{"b":1}', work)).toMatchObject({ status: 422 })
  expect(effects).toBe(1)
})

test('the SQLite example responds with 425 to a request without a key', async () => {
  using logged = vi.spyOn(console, 'error').mockImplementation(() => {})
  const { once } = await runSqliteExample()

  for (const key of [null, '']) expect(once('ada', key, '{}', () => expect.fail('It has billed.')).status).toBe(425)

  expect(logged).toHaveBeenCalledTimes(2)
})

test('the SQLite example passes checkServer', async () => {
  const { once } = await runSqliteExample()
  let effects = 0
  const work = (): object => ({ balance: 100 - (effects += 1) })
  const fetch: typeof globalThis.fetch = async (url, init) => {
    const request = new Request(url, init)
    const { status, answer } = once('ada', request.headers.get('Idempotency-Key'), await request.text(), work)
    return new Response(answer, { status, headers: { 'content-type': 'application/json' } })
  }

  const { advice } = await checkServer({
    client: { baseUrl: 'https://shop.example', scope: 'ada/test', fetch },
    write: (billing, options) => billing.consumeCredits({ amount: 1 }, options),
    changedWrite: (billing, options) => billing.consumeCredits({ amount: 2 }, options),
    countEffects: () => effects,
  })

  expect(advice).toEqual([])
})

test('the GitHub example accepts the signature from GitHub’s docs and rejects others', async () => {
  // https://docs.github.com/en/webhooks/using-webhooks/validating-webhook-deliveries#testing-the-webhook-payload-validation
  process.env['GITHUB_SECRET'] = "It's a Secret to Everybody"
  const signature = 'sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17'

  const { github } = (await run('GITHUB_SECRET', (code) => `${code}\nexport { github }`)) as {
    github: EventSource<unknown>
  }
  const read = (text: string, sent: string): unknown =>
    github.read({
      headers: new Headers({ 'x-hub-signature-256': sent }),
      bytes: new TextEncoder().encode(text),
      text,
      url: new URL('https://shop.example/hooks'),
    })
  // GitHub's sample payload is not JSON, so a SyntaxError means that the signature was accepted.
  expect(() => read('Hello, World!', signature)).toThrow(SyntaxError)
  expect(read('Hello, World?', signature)).toBeUndefined()
  expect(read('Hello, World!', '')).toBeUndefined()
})
