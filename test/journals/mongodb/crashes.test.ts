/** Kills servers and workers. Every connection asks for the weakest guarantees, which the journal has to override. */
// @module-tag full
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { mongoJournal } from 'billonce/stores/mongodb'
import mongoose from 'mongoose'
import type { mongo } from 'mongoose'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { startServer } from '../../../src/testing/server.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { holdFlush } from '../../support/hold-flush.ts'
import { newMongoUrl, startMongod } from '../../support/mongodb.ts'
import type { MongoServer } from '../../support/mongodb.ts'
import { bundleProgram } from '../../support/node-program.ts'
import { coffee, setUp } from '../../support/world.ts'
import type { World } from '../../support/world.ts'

const WEAK = 'w=1&journal=false&readPreference=secondary&readConcernLevel=local&heartbeatFrequencyMS=500'
const PATIENT = { timeout: 120_000, interval: 100 }
const ORDERS = Array.from({ length: 20 }, (_, index) => `order-${index}`)

async function openShop(url: string) {
  const connection = await mongoose.createConnection(url).asPromise()
  onTestFinished(() => connection.close())
  return { ...setUp({ journal: mongoJournal(connection) }), url }
}

/** Repeats a call that an outage has failed, as an application would. It never repeats one that has succeeded. */
async function chargeAll({ billing }: World, orders: readonly string[]): Promise<void> {
  const charge = async (operationId: string) =>
    expect((await billing.charge(coffee, { operationId })).status).toBe('succeeded')
  await Promise.all(orders.map((order) => vi.waitFor(() => charge(order), PATIENT)))
}

async function expectBilledOnce({ journal, fakeApi }: World, orders: readonly string[]): Promise<void> {
  const { entries } = await journal.list({ states: ['succeeded'] }, 100)
  expect(entries.map(({ operationId }): string => operationId).toSorted()).toEqual(orders.toSorted())
  expect(fakeApi.ledger.effects).toHaveLength(orders.length)
}

/** Starts the workers together, and returns the signal or exit code of each. */
async function runWorkers(shop: World & { url: string }, workers: readonly (readonly string[])[]) {
  const api = await startServer(shop.fakeApi)
  onTestFinished(() => api.close())
  const program = await bundleProgram(join(import.meta.dirname, '../../crash/programs/mongodb-worker.ts'))
  const children = workers.map((args) =>
    spawn(process.execPath, [program, shop.url, api.url, ...args], { stdio: ['pipe', 'pipe', 'inherit'] }),
  )
  onTestFinished(() => children.forEach((child) => child.kill('SIGKILL')))
  const exits = children.map((child) => once(child, 'exit').then(([code, signal]) => signal ?? code))
  await Promise.all(children.map((child) => once(child.stdout, 'readable')))
  for (const child of children) child.stdin.end()
  return { baseUrl: api.url, exits: await Promise.all(exits) }
}

/** Charges all orders, and returns how many requests were sent before these servers could flush their entries to disk. */
async function countSentBeforeFlush(shop: World, servers: readonly MongoServer[]): Promise<number> {
  await shop.journal.countOpen()
  const releases = await Promise.all(servers.map(holdFlush))

  const charging = chargeAll(shop, ORDERS)
  await Promise.race([charging, sleep(3000)])
  const sent = shop.fakeApi.ledger.requests.length

  await Promise.all(releases.map((release) => release()))
  await charging
  return sent
}

describe('a standalone server', () => {
  let server: MongoServer
  beforeAll(async () => void (server = await startMongod()))
  afterAll(() => server?.stop())

  test("finishes killed workers' charges once their leases expire", async () => {
    const shop = await openShop(`${newMongoUrl(server)}?${WEAK}`)

    const { baseUrl, exits } = await runWorkers(shop, [
      ['request', 'unsent'],
      ['response', 'sent'],
    ])
    expect(exits).toEqual(['SIGKILL', 'SIGKILL'])
    expect(shop.fakeApi.ledger.effects).toHaveLength(1)

    vi.useFakeTimers({ toFake: ['Date'], now: Date.now() + 300_000, shouldAdvanceTime: true })
    onTestFinished(() => void vi.useRealTimers())
    await shop.anotherClient({ baseUrl }).resume()
    await expectBilledOnce(shop, ['unsent', 'sent'])
  })

  test('sends nothing until the entry is flushed to disk', async () => {
    const shop = await openShop(`${newMongoUrl(server)}?${WEAK}`)
    expect(await countSentBeforeFlush(shop, [server])).toBe(0)
    await expectBilledOnce(shop, ORDERS)
  })

  test('loses nothing when it is killed', async () => {
    const shop = await openShop(`${newMongoUrl(server)}?${WEAK}`)
    await chargeAll(shop, ORDERS.slice(0, 10))
    await Promise.all([chargeAll(shop, ORDERS.slice(10)), server.crash().then(() => server.start())])
    await expectBilledOnce(shop, ORDERS)
  })
})

describe('a replica set of one', () => {
  let server: MongoServer
  let client: mongo.MongoClient

  beforeAll(async () => {
    server = await startMongod(['--replSet', 'set', '--oplogSize', '50'])
    client = await mongoose.mongo.MongoClient.connect(server.url, { directConnection: true })
    const admin = client.db('admin')
    await admin.command({ replSetInitiate: { _id: 'set', members: [{ _id: 0, host: `127.0.0.1:${server.port}` }] } })
    await vi.waitUntil(async () => (await admin.command({ hello: 1 }))['isWritablePrimary'], PATIENT)
  })
  afterAll(async () => {
    await client?.close()
    await server?.stop()
  })

  test('sends nothing until the entry is flushed to disk', async () => {
    const shop = await openShop(`${newMongoUrl(server)}?directConnection=true&${WEAK}`)
    expect(await countSentBeforeFlush(shop, [server])).toBe(0)
    await expectBilledOnce(shop, ORDERS)
  })

  test('loses nothing when it is killed', async () => {
    const shop = await openShop(`${newMongoUrl(server)}?directConnection=true&${WEAK}`)
    await chargeAll(shop, ORDERS.slice(0, 10))
    await Promise.all([chargeAll(shop, ORDERS.slice(10)), server.crash().then(() => server.start())])
    await expectBilledOnce(shop, ORDERS)
  })
})

describe('a replica set of three', () => {
  let servers: MongoServer[] = []
  let clients: mongo.MongoClient[] = []
  const listHosts = () => servers.map(({ port }) => `127.0.0.1:${port}`)
  const openOnSet = (name: string) => openShop(`mongodb://${listHosts().join()}/${name}?replicaSet=set&${WEAK}`)
  const run = (member: number, command: object) => clients[member]!.db('admin').command(command)
  const setLag = (members: number[], mode: 'alwaysOn' | 'off') =>
    Promise.all(members.map((member) => run(member, { configureFailPoint: 'stopReplProducer', mode })))
  const waitForPrimaryToHave = (name: string, count: number) =>
    expect
      .poll(
        () =>
          clients[0]!
            .db(name)
            .collection('billonce_journal')
            .countDocuments({ newest: { $exists: true } }),
        PATIENT,
      )
      .toBe(count)

  beforeAll(async () => {
    servers = await Promise.all([0, 1, 2].map(() => startMongod(['--replSet', 'set', '--oplogSize', '50'])))
    clients = await Promise.all(
      servers.map(({ url }) => mongoose.mongo.MongoClient.connect(url, { directConnection: true })),
    )
    // The tests call each election, because a short timeout would depose the primary on a busy machine.
    const settings = { electionTimeoutMillis: 600_000, heartbeatIntervalMillis: 200, chainingAllowed: false }
    await run(0, {
      replSetInitiate: { _id: 'set', members: listHosts().map((host, _id) => ({ _id, host })), settings },
    })
    await vi.waitFor(() => run(0, { replSetStepUp: 1 }), PATIENT)
    await vi.waitFor(
      () =>
        clients[0]!
          .db('setup')
          .collection('ready')
          .insertOne({}, { writeConcern: { w: 3 } }),
      PATIENT,
    )
  }, 180_000)
  afterAll(async () => {
    await Promise.all(clients.map((client) => client.close()))
    await Promise.all(servers.map((server) => server.stop()))
  })

  test('two processes that race for the same orders send each once', async () => {
    const shop = await openOnSet('race')
    const worker = ['never', ...ORDERS]
    expect((await runWorkers(shop, [worker, worker])).exits).toEqual([0, 0])
    await expectBilledOnce(shop, ORDERS)
    expect(shop.fakeApi.ledger.requests).toHaveLength(ORDERS.length)
  })

  test('sends nothing until a secondary has flushed the entry to disk', async () => {
    const shop = await openOnSet('flush')
    expect(await countSentBeforeFlush(shop, servers.slice(1))).toBe(0)
    await expectBilledOnce(shop, ORDERS)
  })

  test('does not read from a lagging secondary', async () => {
    const { journal } = await openOnSet('stale')

    await journal.countOpen()
    await setLag([2], 'alwaysOn')
    onTestFinished(async () => void (await setLag([2], 'off')))
    for (const operationId of ORDERS) {
      const entry = sampleEntry({ operationId })
      await journal.insert(entry, [])
      expect(await journal.history(entry)).toEqual([entry])
    }
  })

  // This comes last, because the primary stays dead.
  test('loses nothing when the primary is killed while the secondaries lag', async () => {
    const shop = await openOnSet('failover')

    await chargeAll(shop, ORDERS.slice(0, 10))
    await setLag([1, 2], 'alwaysOn')
    const charging = chargeAll(shop, ORDERS.slice(10))
    await waitForPrimaryToHave('failover', ORDERS.length)
    // A journal that did not wait for a majority would finish its charges now.
    await sleep(500)
    const listed = (await shop.journal.list({}, 100)).entries.length
    const sent = shop.fakeApi.ledger.requests.length
    await clients[0]!.close()
    await servers[0]!.crash()
    await setLag([1, 2], 'off')
    await vi.waitFor(() => run(1, { replSetStepUp: 1 }).catch(() => run(2, { replSetStepUp: 1 })), PATIENT)
    await charging
    await expectBilledOnce(shop, ORDERS)
    expect({ listed, sent }).toEqual({ listed: 10, sent: 10 })
  })
})
