/** The product's features on a MongoDB journal, and the errors of those that need PostgreSQL. */
import { symlinkSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { join } from 'node:path'
import { backend, createBillingClient, memoryJournal } from 'billonce'
import { findAlerts, prune } from 'billonce/admin'
import { checkoutRoutes, razorpay } from 'billonce/checkout'
import { createCredits } from 'billonce/credits'
import { createInbox } from 'billonce/inbox'
import { enqueueIn } from 'billonce/postgres'
import { mongoJournal } from 'billonce/stores/mongodb'
import { createTenants } from 'billonce/tenants'
import { loseResponse, wrongReceipt } from 'billonce/testing'
import type { Connection } from 'mongoose'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { chairs, openShop, order } from '../../addons/stripe/shop.ts'
import { billonce, jsonLines, temporaryFolder } from '../../cli/cli.ts'
import { expectNextCardPaysOnce } from '../../core/try-again/next-card.ts'
import { repositoryRoot } from '../../support/bundle.ts'
import { installPackage } from '../../support/installed-package.ts'
import { newMongoUrl, startMongod } from '../../support/mongodb.ts'
import type { MongoServer } from '../../support/mongodb.ts'
import { FakeRazorpay } from '../../support/providers/index.ts'
import { BASE_URL, coffee, listAllEntries, SCOPE, setUp } from '../../support/world.ts'

const usage = { meter: 'exports', quantity: 3 }

let server: MongoServer
beforeAll(async () => void (server = await startMongod()))
afterAll(() => server?.stop())

function connect(version = 'mongoose'): Connection {
  const options = version === 'mongoose-5' ? { useNewUrlParser: true, useUnifiedTopology: true } : {}
  const connection: Connection = createRequire(import.meta.url)(version).createConnection(newMongoUrl(server), options)
  onTestFinished(() => connection.close())
  return connection
}

for (const version of ['mongoose', 'mongoose-5']) {
  describe(`on ${version}`, { tags: version === 'mongoose' ? [] : ['full'] }, () => {
    test(
      'bills each call and runs onSettled once, through a lost response and a restart',
      { tags: 'full' },
      async () => {
        const connection = connect(version)
        const handled: string[] = []
        const handle = ({ kind }: { kind: string }): void => void handled.push(kind)
        const { anotherClient, fakeApi } = setUp({
          fakeApi: { faults: [loseResponse({ attempt: 1 })] },
          client: { retry: { baseDelayMs: 0 }, onSettled: { charge: handle, usage: handle, credits: handle } },
        })

        for (let run = 0; run < 2; run++) {
          await using billing = anotherClient({ journal: mongoJournal(connection) })
          expect((await billing.charge(coffee, order)).status).toBe('succeeded')
          expect((await billing.recordUsage(usage, order)).status).toBe('succeeded')
          expect((await billing.consumeCredits({ amount: 4, account: 'acc_1' }, order)).status).toBe('succeeded')
        }
        expect(fakeApi.ledger.effects).toHaveLength(3)
        expect(handled).toEqual(['charge', 'usage', 'credits'])
      },
    )

    test('with tryAgain, the next card pays once', { tags: 'full' }, async () => {
      const connection = connect(version)

      await expectNextCardPaysOnce(() => mongoJournal(connection))
    })

    test('a checkout on two servers creates one payment, and ships once', { tags: 'full' }, async () => {
      const connection = connect(version)
      const provider = new FakeRazorpay()
      const { baseUrl, credentials, fetch } = provider
      const handled: string[] = []
      const servers = [1, 2].map(() => {
        const billing = createBillingClient({
          baseUrl,
          credentials,
          fetch,
          scope: SCOPE,
          dialect: razorpay(),
          journal: mongoJournal(connection),
          onSettled: { charge: ({ status }) => void handled.push(status) },
        })
        onTestFinished(() => billing.close())
        return checkoutRoutes(billing, { order: () => ({ ...chairs, paid: false }) })
      })
      const clickOnBoth = () =>
        Promise.all(
          servers.map(async (routes) => {
            await using page = createBillingClient({
              baseUrl: 'https://shop.example/billing',
              scope: 'page',
              dialect: backend(),
              journal: memoryJournal(),
              fetch: (url, init) => routes.handle(new Request(url, init)),
            })
            return (await page.charge({ ...chairs, paymentMethod: 'hosted' }, order)).status
          }),
        )

      await clickOnBoth()
      provider.pay()
      for (const routes of servers) await routes.refresh(order.operationId)
      expect(await clickOnBoth()).toEqual(['succeeded', 'succeeded'])
      expect(provider.payments).toHaveLength(1)
      expect(handled).toEqual(['succeeded'])
    })

    test('stripePayments takes another card after a decline, and no third', { tags: 'full' }, async () => {
      const { stripe, payments, newPage, told, errors } = openShop({ journal: mongoJournal(connect(version)) })
      const statuses: string[] = []

      for (const card of ['pm_card_chargeDeclined', 'pm_card_visa', 'pm_card_visa'] as const)
        statuses.push((await newPage().charge({ ...chairs, paymentMethod: stripe.token(card) }, order)).status)
      await payments.close()
      expect(statuses).toEqual(['rejected', 'succeeded', 'succeeded'])
      expect(stripe.events.filter(({ type }) => type === 'payment_intent.succeeded')).toHaveLength(1)
      expect({ told, errors }).toEqual({ told: [order.operationId], errors: [] })
    })

    test('tenants deliver the queued writes of every scope', { tags: 'full' }, async () => {
      const { anotherClient, journal, fakeApi } = setUp({ journal: mongoJournal(connect(version)) })

      for (const scope of ['org_1/test', 'org_2/test']) {
        await using signedOut = anotherClient({ scope, credentials: () => Promise.reject(new Error('Signed out.')) })
        await signedOut.recordUsage(usage, order)
      }
      expect(fakeApi.ledger.effects).toEqual([])

      await using tenants = createTenants({
        baseUrl: BASE_URL,
        journal,
        fetch: fakeApi.fetch,
        credentials: ({ scope }) => ({ scope, headers: { authorization: `Bearer ${scope}` } }),
      })
      await tenants.resume()
      expect(fakeApi.ledger.effects).toHaveLength(2)
    })

    test('prune removes old usage, and keeps charges and alerts', { tags: 'full' }, async () => {
      const { billing, anotherClient, fakeApi } = setUp({
        journal: mongoJournal(connect(version)),
        fakeApi: { faults: [wrongReceipt({ when: ({ body }) => body.includes('wrong'), fields: { amount: 1 } })] },
      })

      await billing.charge(coffee, order)
      await billing.charge({ ...coffee, description: 'wrong' }, { operationId: 'order-wrong' })
      await billing.recordUsage(usage, order)
      vi.useFakeTimers({ toFake: ['Date'], now: Date.now() + 70 * 86_400_000 })
      onTestFinished(() => void vi.useRealTimers())
      const later = anotherClient()
      const entriesAfterMs = { usage: 40 * 86_400_000 }
      expect(await prune(later, { entriesAfterMs })).toMatchObject({ bodies: 1, operations: 1 })
      expect(await listAllEntries(later)).toMatchObject([{ kind: 'charge' }, { kind: 'charge' }])
      expect(await findAlerts(later)).toMatchObject([{ reason: 'unknown' }])
      expect(await later.charge(coffee, order)).toMatchObject({ status: 'succeeded', source: 'journal' })
      expect(fakeApi.ledger.effects).toHaveLength(3)
    })

    test(
      'works with require(), and the command exits despite an open connection',
      { tags: 'full', timeout: 180_000 },
      async () => {
        const folder = temporaryFolder()
        onTestFinished(() => folder.remove())
        const binary = join(installPackage(folder.path), 'dist/cli/billonce.js')
        symlinkSync(join(repositoryRoot, 'node_modules', version), folder.file('node_modules/mongoose'))
        writeFileSync(
          folder.file('config.cjs'),
          `const mongoose = require('mongoose')
        mongoose.connect('${newMongoUrl(server)}')
        module.exports = {
          baseUrl: '${BASE_URL}',
          scope: '${SCOPE}',
          journal: require('billonce/stores/mongodb').mongoJournal(mongoose.connection),
          fetch: require('billonce/testing').createFakeApi().fetch,
        }`,
        )
        writeFileSync(
          folder.file('queue.cjs'),
          `require('billonce')
          .createBillingClient({ ...require('./config.cjs'), credentials: () => Promise.reject(new Error('Signed out.')) })
          .charge(${JSON.stringify(coffee)}, { operationId: 'order-991' })
          .then(() => require('mongoose').disconnect())`,
        )

        expect(await billonce([], { cwd: folder.path, program: ['queue.cjs'] })).toMatchObject({ code: 0 })

        const run = async (...args: string[]) => {
          const result = await billonce([...args, '--json', '--config', 'config.cjs'], {
            cwd: folder.path,
            program: [binary],
            // The driver of Mongoose 5 warns of its own default options.
            env: version === 'mongoose-5' ? { NODE_NO_WARNINGS: '1' } : {},
          })
          expect(result).toMatchObject({ code: 0, stderr: '' })
          return jsonLines(result.stdout)
        }
        await run('resume')
        expect(await run('list', '--state', 'succeeded')).toMatchObject([order])
        expect(await run('alerts')).toEqual([])
      },
    )
  })
}

test('features that need PostgreSQL say so', { tags: 'full' }, async () => {
  const connection = await connect().asPromise()
  const { billing, journal } = setUp({ journal: mongoJournal(connection) })
  const pool = connection as never
  await expect(enqueueIn(billing, pool, 'charge', coffee, order)).rejects.toThrow('postgresJournal')
  expect(() => createCredits({ pool })).toThrow('PostgreSQL')
  expect(() => createInbox({ pool })).toThrow('PostgreSQL')
  const ormAdapter = { transaction() {}, wrap() {} } as never
  expect(() => openShop({ journal, backend: { ormAdapter } })).toThrow('postgresJournal')

  const shop = openShop({ journal, backend: { onPaid: (_id, _payment, db) => db!.query('SELECT 1') } })
  await shop.newPage().charge({ ...chairs, paymentMethod: shop.stripe.token('pm_card_visa') }, order)
  await shop.payments.close()
  expect(String(shop.errors[0])).toContain('postgresJournal')
})

test.for(['mongodb', 'mongodb+srv'])(
  'the command points a %s URL to --config, and hides its credentials',
  async (scheme) => {
    const url = `${scheme}://lovelace:s3cret@127.0.0.1:${server.port}/shop`

    const named = [
      await billonce(['stats', '--journal', url]),
      await billonce(['alerts', '--json'], { env: { BILLONCE_JOURNAL: url } }),
    ]
    for (const { stderr } of named) expect(stderr).toContain('--config')

    const misplaced = [[url], ['stats', `--jornal=${url}`], ['stats', '--config', url]]
    for (const { code, stdout, stderr } of [
      ...named,
      ...(await Promise.all(misplaced.map((args) => billonce(args)))),
    ]) {
      expect(code).toBe(2)
      expect(stdout + stderr).not.toMatch(/lovelace|s3cret/)
    }
  },
)
