/** `correctStatus` with the responses of Apollo Server, tRPC and Express, over HTTP. */
// @module-tag full
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { ApolloServer } from '@apollo/server'
import { startStandaloneServer } from '@apollo/server/standalone'
import { initTRPC } from '@trpc/server'
import { createExpressMiddleware } from '@trpc/server/adapters/express'
import { apiDialect, createBillingClient, memoryJournal } from 'billonce'
import type { ApiDialectOptions, BillingClientOptions } from 'billonce'
import express from 'express'
import { GraphQLError } from 'graphql'
import { describe, expect, onTestFinished, test } from 'vitest'

class Wallet {
  credits = 0
  readonly keys = new Set<unknown>()
  /** How many of the next requests meet a database error. */
  failures = 0

  /** @returns `false` if there are too few credits */
  spend(key: unknown): boolean {
    if (this.failures-- > 0) throw new Error('Connection terminated')
    if (this.keys.has(key)) return true
    if (this.credits === 0) return false
    this.credits -= 1
    this.keys.add(key)
    return true
  }
}

function connect(baseUrl: string, api: Omit<ApiDialectOptions, 'name'>, more: Partial<BillingClientOptions> = {}) {
  const dialect = apiDialect({ name: 'shop', ...api })
  const options = { baseUrl, scope: 'ada/test', journal: memoryJournal(), dialect, retry: { baseDelayMs: 1 } }
  const billing = createBillingClient({ ...options, ...more })
  onTestFinished(() => billing.close())
  return { billing, spend: (operationId: string) => billing.consumeCredits({ amount: 1 }, { operationId }) }
}

async function listen(app: express.Express) {
  const server = app.listen(0, '127.0.0.1')
  await once(server, 'listening')
  const close = (): Promise<void> => new Promise((resolve) => server.close(() => resolve()).closeAllConnections())
  onTestFinished(close)
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, close }
}

/** Three clicks are rejected. After a top-up, only a new click is billed. */
async function expectRejectionsToBeFinal(wallet: Wallet, { billing, spend }: ReturnType<typeof connect>) {
  for (const click of ['a', 'b', 'c'])
    expect(await spend(click)).toMatchObject({ status: 'rejected', attempts: 1, rejection: { kind: 'declined' } })
  wallet.credits = 10
  await billing.resume()
  expect((await spend('d')).status).toBe('succeeded')
  expect(wallet.credits).toBe(9)
}

describe('Apollo Server', () => {
  async function setUpGraphql(more: Partial<BillingClientOptions> = {}, fields = 'id') {
    const wallet = new Wallet()
    const server = new ApolloServer<{ isExpired: boolean }>({
      typeDefs: 'type Query { a: Int } type Spend { id: ID, left: Int } type Mutation { spend(key: ID!): Spend }',
      resolvers: {
        Mutation: {
          spend(_, { key }, { isExpired }) {
            if (isExpired) throw new GraphQLError('Sign in', { extensions: { code: 'UNAUTHENTICATED' } })
            if (!wallet.spend(key)) throw new GraphQLError('Too few', { extensions: { code: 'NO_CREDITS' } })
            return { id: 'spend-1' }
          },
        },
        Spend: { left: () => Promise.reject(new Error('Connection terminated')) },
      },
    })
    const { url } = await startStandaloneServer(server, {
      listen: { port: 0, host: '127.0.0.1' },
      context: async ({ req }) => ({ isExpired: req.headers.authorization === 'expired' }),
    })
    onTestFinished(() => server.stop())
    const api: Omit<ApiDialectOptions, 'name'> = {
      key: { field: 'variables.key' },
      writes: {
        credits: {
          path: 'graphql',
          body: () => ({ query: `mutation ($key: ID!) { spend(key: $key) { ${fields} } }` }),
          read: ({ json }) => (json.data.spend ? { status: 'succeeded', id: json.data.spend.id } : undefined),
        },
      },
      correctStatus({ json }) {
        const error = json?.errors?.[0]
        if (error?.path?.length > 1) return undefined
        const statuses: Record<string, number> = { UNAUTHENTICATED: 401, INTERNAL_SERVER_ERROR: 500, NO_CREDITS: 402 }
        return statuses[error?.extensions?.code]
      },
    }
    return { wallet, ...connect(url, api, more) }
  }

  test('a rejection in a 200 is final', async () => {
    const client = await setUpGraphql()
    await expectRejectionsToBeFinal(client.wallet, client)
  })

  test('retries a database error in a 200', async () => {
    const { wallet, spend } = await setUpGraphql()
    Object.assign(wallet, { credits: 10, failures: 2 })
    expect(await spend('a')).toMatchObject({ status: 'succeeded', attempts: 3 })
    expect(wallet.credits).toBe(9)
  })

  test('tells the credentials callback about an expired session in a 200', async () => {
    const { wallet, billing, spend } = await setUpGraphql({
      credentials: ({ scope, previousStatus }) => ({
        scope,
        headers: { authorization: previousStatus === 401 ? 'fresh' : 'expired' },
      }),
    })
    wallet.credits = 10

    expect(await spend('a')).toMatchObject({ reason: 'unauthorized' })
    expect(await billing.resume()).toMatchObject({ succeeded: 1 })
    expect(wallet.credits).toBe(9)
  })

  test('a failed field of the result is a success', async () => {
    const { wallet, spend } = await setUpGraphql({}, 'id left')
    wallet.credits = 10
    expect(await spend('a')).toMatchObject({ status: 'succeeded', attempts: 1 })
    expect(wallet.credits).toBe(9)
  })
})

test("tRPC's 500 for a plain throw is a rejection or is retried, by its message", async () => {
  const wallet = new Wallet()
  const { router, procedure } = initTRPC.create()
  const spend = procedure
    .input((input) => input as { key: string })
    .mutation(({ input }) => {
      if (!wallet.spend(input.key)) throw new Error('Not enough credits')
      return { left: wallet.credits }
    })

  const { url } = await listen(express().use(createExpressMiddleware({ router: router({ spend }) })))
  const client = connect(url, {
    key: { field: 'key' },
    writes: {
      credits: { path: 'spend', read: ({ json }) => ({ status: 'succeeded', balance: json.result.data.left }) },
    },
    correctStatus: ({ status, json }) =>
      status === 500 && json.error.message === 'Not enough credits' ? 402 : undefined,
  })
  await expectRejectionsToBeFinal(wallet, client)

  wallet.failures = 1
  expect(await client.spend('e')).toMatchObject({ status: 'succeeded', attempts: 2, receipt: { balance: 8 } })
})

describe('Express with plain text', () => {
  async function setUpExpress(key: ApiDialectOptions['key']) {
    const wallet = new Wallet()
    const server = await listen(
      express().post('/spend', (req, res) => {
        if (wallet.spend(req.get('Idempotency-Key'))) res.send('OK')
        else res.status(403).send('Not enough credits')
      }),
    )
    const client = connect(server.url, {
      key,
      writes: { credits: { path: 'spend', read: ({ json }) => (json === 'OK' ? { status: 'succeeded' } : undefined) } },
      correctStatus: ({ text }) => ({ OK: 200, 'Not enough credits': 402 })[text],
    })
    return { wallet, server, ...client }
  }

  test('a rejection is final, OK is a success, and an error page is retried', async () => {
    const client = await setUpExpress({ header: 'Idempotency-Key' })
    await expectRejectionsToBeFinal(client.wallet, client)
    client.wallet.failures = 1
    expect(await client.spend('e')).toMatchObject({ status: 'succeeded', attempts: 2 })
    expect(client.wallet.credits).toBe(8)
  })

  test('a write without a key that provably was not sent stays queued', async () => {
    const { server, spend } = await setUpExpress('none')
    await server.close()
    expect((await spend('a')).status).toBe('deferred')
  })
})
