/** What `mongoJournal` sends to a standalone server, and what it does when that fails. */
import { once } from 'node:events'
import { createRequire } from 'node:module'
import { createConnection, createServer } from 'node:net'
import type { AddressInfo } from 'node:net'
import { inspect } from 'node:util'
import { InvalidInputError, jsonWrite } from 'billonce'
import { findAlerts, journalHealth } from 'billonce/admin'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { mongoJournal } from 'billonce/stores/mongodb'
import mongoose from 'mongoose'
import type { mongo } from 'mongoose'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { FLAGGED_SAMPLES, insertSamples } from '../flagged-samples.ts'
import { casesOfRun } from '../../support/length.ts'
import { startMongod } from '../../support/mongodb.ts'
import type { MongoServer } from '../../support/mongodb.ts'
import { coffee, setUp } from '../../support/world.ts'

const { MongoClient } = mongoose.mongo
const NAME = 'billonce_journal'
const ROOT = { auth: { username: 'root', password: 'root' }, authSource: 'admin' }
/** The server applies the write, and then reports this. */
const WTIMEOUT = { writeConcernError: { code: 64, errmsg: 'timed out', errInfo: { wtimeout: true } } }

const first = sampleEntry({ state: 'rejected' })
const second = sampleEntry({ revision: 2, state: 'rejected', namedAtMs: first.namedAtMs + 1 })
const bump = (entry: JournalEntry): JournalEntry => ({ ...entry, version: entry.version + 1 })

let server: MongoServer
let client: mongo.MongoClient
let database: mongo.Db
let collection: mongo.Collection<{ _id: string }>
let journal: JournalStore
let commands: mongo.CommandStartedEvent[] = []

beforeAll(async () => {
  server = await startMongod(['--auth'])
  const anonymous = await MongoClient.connect(server.url)
  await anonymous.db('admin').command({ createUser: 'root', pwd: 'root', roles: ['root'] })
  await anonymous.close()
  client = await MongoClient.connect(`${server.url}/?retryReads=false`, { ...ROOT, monitorCommands: true })
  client.on('commandStarted', (event) => commands.push(event))
  database = client.db('shop')
  collection = database.collection(NAME)
})
afterAll(async () => {
  await client?.close()
  await server?.stop()
})
beforeEach(async () => {
  await collection.deleteMany({})
  journal = mongoJournal(database)
  await journal.getByKey('open')
  commands = []
})
afterEach(() => fail([], {}, 'off'))

async function fail(failCommands: string[], how: object, mode: object | string = { times: 1 }): Promise<void> {
  await client.db('admin').command({ configureFailPoint: 'failCommand', mode, data: { failCommands, ...how } })
}

async function store(...entries: JournalEntry[]): Promise<void> {
  for (const entry of entries) await journal.insert(entry, await journal.history(entry))
}

/** Reopens the journal behind a proxy, which closes the connection once the server has run this command. */
async function loseResponse(command: string): Promise<void> {
  let count = 0
  let isArmed = false
  const proxy = createServer((socket) => {
    const upstream = createConnection(server.port, '127.0.0.1')
    let isLost = false
    socket.on('data', (chunk) => {
      isLost = isArmed && chunk.includes(NAME)
      upstream.write(chunk)
    })
    upstream.on('data', (chunk) => (isLost ? socket.destroy() : socket.write(chunk)))
    socket.on('error', () => {}).on('close', () => upstream.destroy())
    upstream.on('error', () => socket.destroy())
  }).listen(0, '127.0.0.1')
  await once(proxy, 'listening')
  const url = `mongodb://127.0.0.1:${(proxy.address() as AddressInfo).port}`
  const proxied = await MongoClient.connect(url, { ...ROOT, monitorCommands: true, minHeartbeatFrequencyMS: 10 })
  proxied.on('commandStarted', ({ commandName }) => (isArmed = commandName === command && ++count === 1))
  onTestFinished(async () => {
    await proxied.close()
    proxy.close()
    expect(count).toBeGreaterThan(1)
  })
  journal = mongoJournal(proxied.db('shop'))
}

describe('writes', () => {
  test('keeps all revisions in one document, and needs one command for the first', { tags: 'full' }, async () => {
    await journal.insert(first, [])
    expect(commands.map(({ commandName }) => commandName)).toEqual(['insert'])
    await store(second)
    expect(await collection.distinct('_id')).toEqual(['["order-1","charge","org_1/test",null]', 'header'])
    expect(await journal.history(first)).toEqual([first, second])
  })

  test("rejects another operation's key, also that of an earlier revision", async () => {
    await store(first, second)
    const other = sampleEntry({ operationId: 'order-2', key: first.key })
    expect(await journal.insert(other, [])).toEqual({ inserted: false, found: [first] })
  })

  test('replaces an earlier revision once, and leaves the others', async () => {
    const third = sampleEntry({ revision: 3 })
    await store(first, second, third)
    expect(await journal.replace(bump(second))).toBe(true)
    expect(await journal.replace(bump(second))).toBe(false)
    expect(await journal.history(first)).toEqual([first, bump(second), third])
  })

  test.each([first, second])('inserts nothing if revision $revision changes after the read', async (changed) => {
    await store(first, second)
    const overtaken = mongoJournal(
      Object.assign(client.db('shop'), {
        collection: () =>
          Object.assign(database.collection(NAME), {
            async updateOne(filter: object, update: object, options: object) {
              await journal.replace(bump(changed))
              return await collection.updateOne(filter, update, options)
            },
          }),
      }),
    )

    expect(await overtaken.insert(sampleEntry({ revision: 3 }), [first, second])).toMatchObject({ inserted: false })
    expect(await journal.getByKey(changed.key)).toEqual([bump(changed)])
  })

  test.each(
    casesOfRun([
      ['mongoose', {}],
      ['mongoose-5', { useNewUrlParser: true, useUnifiedTopology: true }],
    ]),
  )('overrides the write concern and read concern of %s', { tags: 'full' }, async (name, options) => {
    const library: typeof mongoose = createRequire(import.meta.url)(name)
    const url = `mongodb://root:root@127.0.0.1:${server.port}/shop?authSource=admin&w=majority&journal=false&readConcernLevel=local`
    const connection = library.createConnection(url, { ...options, monitorCommands: true })
    onTestFinished(() => connection.close())
    journal = mongoJournal(connection)

    await journal.getByKey('open')
    connection.getClient().on('commandStarted', (event) => commands.push(event))
    await store(first, second)
    await journal.remove([first, second])
    const concerns = commands.map(({ commandName, command }) => [
      commandName,
      command['writeConcern'] ?? command['readConcern'],
    ])
    const durable = { w: 1, j: true, wtimeout: 5000 }
    expect(Object.fromEntries(concerns)).toEqual({
      aggregate: { level: 'majority' },
      insert: durable,
      update: durable,
      delete: durable,
    })
  })

  test('sends nothing for a body that is too large for a document', { tags: 'full' }, async () => {
    const { billing, fakeApi } = setUp({ journal })
    const encode = () => ({ body: 'x'.repeat(9 * 2 ** 20), contentType: 'text/plain' })
    const upload = { ...jsonWrite({ kind: 'upload', path: 'uploads' }), encode }

    await expect(billing.write(upload, {}, { operationId: 'order-1' })).rejects.toMatchObject({
      name: 'JournalUnavailableError',
      message: expect.stringContaining('too large'),
    })
    expect(fakeApi.ledger.requests).toEqual([])
  })

  test('counts the bytes of all revisions against the size limit', { tags: 'full' }, async () => {
    const body = '€'.repeat(1.5 * 2 ** 20)
    await store(sampleEntry({ body }))
    await expect(store(sampleEntry({ body, revision: 2 }))).rejects.toThrow('too large')
  })
})

describe('the check for a standalone server', () => {
  const STANDALONE = { w: 1, j: true, wtimeout: 5000 }
  const MAJORITY = { ...STANDALONE, w: 'majority' }

  /** The checks, and the write concern of each write, in the order in which they were sent. */
  const listSent = (): unknown[] =>
    commands.flatMap(({ command }) =>
      command['readConcern']?.level === 'snapshot' ? 'check' : (command['writeConcern'] ?? []),
    )

  // Opening an existing journal writes nothing, so this one has not checked yet.
  beforeEach(async () => {
    journal = mongoJournal(database)
    await journal.getByKey('open')
  })

  test('runs before the first write, and not for reads', async () => {
    expect(listSent()).toEqual([])

    await store(first, second)
    expect(listSent()).toEqual(['check', STANDALONE, STANDALONE])
  })

  test.each(
    casesOfRun<mongo.MongoClientOptions>([{ promoteValues: false }, { serverApi: { version: '1', strict: true } }]),
  )('covers the indexes and the header of a new journal, with %j', async (options) => {
    await using other = await MongoClient.connect(server.url, { ...ROOT, ...options, monitorCommands: true })
    other.on('commandStarted', (event) => commands.push(event))

    await mongoJournal(other.db(crypto.randomUUID())).getByKey('open')
    expect(listSent()).toEqual(['check', STANDALONE, STANDALONE])
  })

  test.each([13, 72, 115, 246])('keeps the majority after error %i', async (errorCode) => {
    await fail(['aggregate'], { errorCode })
    await journal.insert(first, [])
    expect(listSent()).toEqual(['check', MAJORITY])
  })

  test('keeps the majority behind a wrapper that drops the options of reads', async () => {
    const wrapper = {
      databaseName: 'shop',
      collection: () => ({
        aggregate: (pipeline: mongo.Document[]) => collection.aggregate(pipeline),
        listIndexes: collection.listIndexes.bind(collection),
        insertOne: collection.insertOne.bind(collection),
      }),
    }

    await mongoJournal(wrapper).insert(first, [])
    expect(listSent()).toEqual([MAJORITY])
  })

  test('is retried if the server does not respond', { tags: 'full' }, async () => {
    await fail(['aggregate'], { closeConnection: true })
    await journal.insert(first, [])
    expect(listSent()).toEqual(['check', 'check', STANDALONE])
  })

  test(
    "does not take another caller's equal replacement for its own after a failed check",
    { tags: 'full' },
    async () => {
      await mongoJournal(database).insert(bump(first), [])
      await fail(['aggregate'], { closeConnection: true })
      expect(await journal.replace(bump(first))).toBe(false)
    },
  )

  test('runs again before a write is retried', async () => {
    await fail(['insert'], { errorCode: 6 })
    await journal.insert(first, [])
    expect(listSent()).toEqual(['check', STANDALONE, 'check', STANDALONE])
  })

  test.each([
    [59_999, [STANDALONE]],
    [60_000, ['check', MAJORITY]],
    [-60_000, ['check', MAJORITY]],
  ])('keeps its result for a minute: the clock moves by %i ms', async (elapsedMs, sent) => {
    vi.useFakeTimers({ toFake: ['Date'] })
    onTestFinished(() => void vi.useRealTimers())
    await journal.insert(first, [])

    vi.setSystemTime(Date.now() + elapsedMs)
    await fail(['aggregate'], { errorCode: 246 })
    await journal.replace(bump(first))
    expect(listSent()).toEqual(['check', STANDALONE, ...sent])
  })
})

describe.each([
  ['a lost response', loseResponse],
  ['a wtimeout', (command: string) => fail([command], WTIMEOUT)],
])('after %s', (_, disturb) => {
  test.each(casesOfRun(['insert', 'update']))('charges once if it was of the %s', async (command) => {
    await disturb(command)
    const { billing, fakeApi } = setUp({ journal })
    expect((await billing.charge(coffee, { operationId: 'order-1' })).status).toBe('succeeded')
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test.each(
    casesOfRun([
      ['revision', 'update', () => journal.insert(second, [first]), { inserted: true }, [first, second]],
      ['replacement', 'update', () => journal.replace(bump(first)), true, [bump(first)]],
      ['removal', 'delete', () => journal.remove([first]), true, []],
    ]),
  )('recognizes its own %s', async (_name, command, write, result, stored) => {
    await store(first)
    await disturb(command)
    expect(await write()).toEqual(result)
    expect(await journal.history(first)).toEqual(stored)
  })

  test("does not take another caller's equal insert for its own", async () => {
    await store(first)
    await disturb('insert')
    expect(await journal.insert(first, [])).toEqual({ inserted: false, found: [first] })
  })

  test("does not take another caller's replacement for its own", { tags: 'full' }, async () => {
    await store(bump(first))
    await disturb('update')
    expect(await journal.replace({ ...bump(first), misses: 1 })).toBe(false)
  })
})

describe('failures', () => {
  test('retries a read more often than a driver does', { tags: 'full' }, async () => {
    await store(first)
    await fail(['aggregate'], { errorCode: 6 }, { times: 3 })
    expect(await journal.history(first)).toEqual([first])
  })

  test('gives up and sends nothing if no write is confirmed', { tags: 'full' }, async () => {
    const { billing, fakeApi } = setUp({ journal })
    await fail(['insert'], WTIMEOUT, 'alwaysOn')
    await expect(billing.charge(coffee, { operationId: 'order-1' })).rejects.toMatchObject({ fault: 'unavailable' })
    expect(fakeApi.ledger.requests).toEqual([])
  })

  test.each([
    [8000, 'you are over your space quota', 'full'],
    [14_031, 'out of disk space', 'full'],
    [13, 'not authorized', 'unavailable'],
  ])("does not retry error %i, or quote the server's message", async (code, message, fault) => {
    await fail(['insert'], { writeConcernError: { code, errmsg: `${message}: ada@example.com` } })
    const error = await journal.insert(first, []).catch((thrown: unknown) => thrown)
    expect(error).toMatchObject({ fault })
    expect(inspect(error, { depth: null })).not.toContain('ada@example.com')
  })
})

describe('listings', () => {
  test('name an index, and none is sparse', async () => {
    for (const filter of [{}, { operationId: 'order-1' }, { keyPrefix: 'key' }]) await journal.list(filter, 10)
    await journal.countOpen()
    const hints = new Set(commands.map(({ command }) => command['hint']))
    expect(hints).toEqual(new Set((await collection.indexes()).filter(({ sparse }) => !sparse).map(({ name }) => name)))
  })

  test('the indexes of successes are built once, and only when a search needs them', async () => {
    const listNames = async () => new Set((await collection.indexes()).map(({ name }) => name))
    await journal.countOpen()
    expect(await listNames()).toEqual(new Set(['_id_', 'earlier', 'keys', 'newest']))

    commands.length = 0
    const filter = { endpoint: 'https://billing.test/', scope: 'shop', kind: 'charge', atMs: 0 }
    for (const side of ['earlier', 'later'] as const) await journal.listSuccesses?.({ ...filter, side }, 1)

    expect(await listNames()).toEqual(new Set(['_id_', 'earlier', 'earlier_settled', 'keys', 'newest', 'settled']))
    expect(commands.filter(({ command }) => 'createIndexes' in command)).toHaveLength(1)
  })

  test('an entry keeps its place in the index when it is sent', async () => {
    const readLocation = () => Promise.all(['newest.lists', 'newest.position'].map((path) => collection.distinct(path)))
    await store(sampleEntry())
    const before = await readLocation()
    expect(await journal.replace(sampleEntry({ state: 'sending', version: 2 }))).toBe(true)
    expect(await readLocation()).toEqual(before)
  })

  test('`flagged` selects only the entries that may raise an alert', async () => {
    await insertSamples(journal)
    expect((await journal.listNewest!({ flagged: true }, 100)).entries).toEqual(FLAGGED_SAMPLES.toReversed())
  })

  test.each(casesOfRun(['a', 'a.', 'a"', 'a\\', 'ab'], 2))('takes the key prefix %s literally', async (keyPrefix) => {
    const keys = ['a', 'a.b', 'a"b', 'a\\b', 'b', 'ab', 'ab😀']
    await store(...keys.map((key, index) => sampleEntry({ key, revision: index + 1 })))
    const { entries } = await journal.list({ keyPrefix }, 10)
    expect(entries.map(({ key }) => key)).toEqual(keys.filter((key) => key.startsWith(keyPrefix)))
  })
})

describe('remove', () => {
  test.each([
    [first, second],
    [second, first],
  ])('keeps the other revision usable, and frees the key (%#)', async (removed, kept) => {
    await store(first, second)

    expect(await journal.remove([removed])).toBe(true)
    expect(await journal.replace(bump(kept))).toBe(true)
    expect((await journal.list({}, 10)).entries).toEqual([bump(kept)])
    expect(await journal.insert(sampleEntry({ operationId: 'other', key: removed.key }), [])).toEqual({
      inserted: true,
    })
    expect(await journal.insert(sampleEntry({ revision: 3 }), [bump(kept)])).toEqual({ inserted: true })
  })

  test('raises `knowsSinceMs` before it deletes', async () => {
    const entry = sampleEntry({ kind: '$a.b', state: 'succeeded', namedAtMs: Date.now() + 60_000 })
    await store(entry)
    await fail(['delete'], { errorCode: 13 })
    await expect(journal.remove([entry])).rejects.toMatchObject({ fault: 'unavailable' })
    expect(await journal.knowsSinceMs(entry.kind)).toBe(entry.namedAtMs)
  })
})

describe('opening', () => {
  test('writes no header before the indexes exist, and one for simultaneous calls', { tags: 'full' }, async () => {
    await collection.drop()

    await fail(['createIndexes'], { errorCode: 13 })
    await expect(mongoJournal(database).countOpen()).rejects.toMatchObject({ fault: 'unavailable' })
    expect(await collection.countDocuments()).toBe(0)

    const times = await Promise.all([1, 2, 3, 4].map(() => mongoJournal(database).knowsSinceMs('usage')))
    expect(await collection.find().toArray()).toMatchObject(
      [...new Set(times)].map((bornAtMs) => ({ format: 1, bornAtMs })),
    )
  })

  test('reports a dropped index, and creates it at the next start', async () => {
    await store(first)
    await collection.dropIndex('newest')
    await expect(journal.list({}, 1)).rejects.toMatchObject({ fault: 'damaged' })
    expect((await mongoJournal(database).list({}, 1)).entries).toEqual([first])
  })

  test('reads with the role `read`, and names the role that a write needs', { tags: 'full' }, async () => {
    await store(first)

    await database.command({ createUser: 'support', pwd: 'secret', roles: ['read'] })
    const reader = await MongoClient.connect(`mongodb://support:secret@127.0.0.1:${server.port}/shop`)
    onTestFinished(() => reader.close())
    const readOnly = mongoJournal(reader.db())
    expect((await readOnly.list({}, 1)).entries).toEqual([first])

    const error = await readOnly.replace(bump(first)).catch((thrown: unknown) => inspect(thrown, { depth: null }))
    expect(error).toContain('readWrite')
    expect(error).not.toMatch(/order-1|currency/)
  })

  test('rejects a collection with a collation', async () => {
    await client.db('collated').createCollection(NAME, { collation: { locale: 'en', strength: 2 } })
    await expect(mongoJournal(client.db('collated')).countOpen()).rejects.toMatchObject({ fault: 'foreign' })
  })

  test.each([67, 115, 238])('names sharding as a cause of error %i, without a retry', async (errorCode) => {
    await fail(['createIndexes'], { errorCode })
    await expect(mongoJournal(client.db('sharded')).countOpen()).rejects.toMatchObject({
      fault: 'foreign',
      message: expect.stringContaining('is sharded'),
    })
  })

  test('works on a connection with `promoteValues: false`', { tags: 'full' }, async () => {
    const unpromoted = await MongoClient.connect(server.url, { ...ROOT, promoteValues: false })
    onTestFinished(() => unpromoted.close())
    journal = mongoJournal(unpromoted.db('unpromoted'))

    await store(first, second)
    expect(await journal.insert(first, [])).toEqual({ inserted: false, found: [first, second] })
    expect(await journal.replace(bump(first))).toBe(true)
    expect(await journal.replace(bump(first))).toBe(false)
    expect(await journal.countByState?.({})).toEqual({ rejected: 2 })
    expect(await journal.remove([bump(first), second])).toBe(true)

    await fail(['insert'], { errorCode: 14_031 })
    await expect(journal.insert(first, [])).rejects.toMatchObject({ fault: 'full' })
  })

  test.each([
    ['dropped', () => collection.drop()],
    ['emptied', () => collection.deleteMany({})],
    ['emptied, and written to again', () => collection.deleteMany({}).then(() => journal.insert(sampleEntry(), []))],
  ])('`journalHealth` and `findAlerts` report a collection that was %s', async (_, damage) => {
    const { billing } = setUp({ journal })
    expect(await journalHealth(billing)).toMatchObject({ status: 'readable' })

    await damage()
    expect(await journalHealth(billing)).toMatchObject({ status: 'unavailable', fault: 'damaged' })
    await expect(findAlerts(billing)).rejects.toMatchObject({ fault: 'damaged' })
  })

  test('rejects a newer format', async () => {
    await collection.updateOne({ _id: 'header' }, { $set: { format: 2 } })
    await expect(mongoJournal(database).insert(first, [])).rejects.toMatchObject({ fault: 'newer-format' })
  })

  test.each([
    ['dropped', () => collection.drop()],
    ['replaced', () => collection.updateOne({ _id: 'header' }, { $set: { bornAtMs: 1 } })],
  ])('does not take a %s collection for an empty one', async (_, damage) => {
    await damage()
    const reads = [
      journal.get(first.endpoint, first.key),
      journal.getByKey(first.key),
      journal.history(first),
      journal.knowsSinceMs('usage'),
    ]

    expect(await Promise.allSettled(reads)).toMatchObject(reads.map(() => ({ reason: { fault: 'damaged' } })))
  })

  test('waits for Mongoose to connect, follows a new connection, and leaves it open', { tags: 'full' }, async () => {
    const connection = mongoose.createConnection()
    onTestFinished(() => connection.close())
    journal = mongoJournal(connection)

    await Promise.all([store(first), connection.openUri(`${server.url}/shop`, ROOT)])
    await connection.close()
    await connection.openUri(`${server.url}/shop`, ROOT)
    expect(await journal.history(first)).toEqual([first])

    await journal.close()
    expect(await connection.collection(NAME).countDocuments()).toBe(2)
  })

  test('names mongoose.connection for any other argument', () => {
    for (const wrong of [
      undefined,
      server.url,
      mongoose,
      client,
      collection,
      Promise.resolve(database),
      { collection() {} },
    ]) {
      expect(() => mongoJournal(wrong as never)).toThrow(InvalidInputError)
      expect(() => mongoJournal(wrong as never)).toThrow('mongoose.connection')
    }
  })
})
