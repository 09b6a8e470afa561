/** Counts commands, and the keys and documents that they examine, with the server's profiler. */
// @module-tag full
import { createBillingClient } from 'billonce'
import { meter } from 'billonce/meter'
import { mongoJournal } from 'billonce/stores/mongodb'
import mongoose from 'mongoose'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import type { OperationDocument } from '../../../src/journals/mongodb/documents.ts'
import type { Cursor, JournalStore, Page } from '../../../src/core/journal/store.ts'
import { OPEN_STATES } from '../../../src/core/model/entry/entry.ts'
import type { EntryState, JournalEntry } from '../../../src/core/model/entry/entry.ts'
import { POLL_INTERVAL_MS } from '../../../src/core/scheduler/background/poll.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { newMongoUrl, startMongod } from '../../support/mongodb.ts'
import type { MongoServer } from '../../support/mongodb.ts'
import { buildDocument } from './fill.ts'

const { endpoint, scope, namedAtMs: START_MS } = sampleEntry()
const place = { endpoint, scope }
/** How many operations of each sort the journal has. */
const EACH = 400
const LIMIT = 10

function createEntry(name: string, index: number, state: EntryState, revision = 1): JournalEntry {
  return sampleEntry({ operationId: `${name}-${index}`, state, revision, namedAtMs: START_MS + index })
}

function buildOneOfEach(index: number): OperationDocument[] {
  const lean = createEntry('lean', index, 'succeeded')
  return [
    ...OPEN_STATES.map((state) => buildDocument(createEntry(state, index, state))),
    buildDocument({ ...lean, request: { ...lean.request, body: null } }),
    buildDocument({ ...createEntry('unhandled', index, 'succeeded'), notes: { onSettled: {} } }),
    buildDocument({ ...createEntry('flagged', index, 'succeeded'), notes: { unseen: true } }),
    buildDocument(createEntry('retried', index, 'succeeded', 2), [createEntry('retried', index, 'rejected')]),
  ]
}

let server: MongoServer
let client: mongoose.mongo.MongoClient
let journal: Required<JournalStore>
beforeAll(async () => {
  server = await startMongod()
  client = await new mongoose.mongo.MongoClient(newMongoUrl(server)).connect()
  await mongoJournal(client.db()).countOpen()

  // On a busy machine, inserting into the indexes can exceed the timeout. The next journal rebuilds them in bulk.
  const collection = client.db().collection<OperationDocument>('billonce_journal')
  await collection.dropIndexes()
  await collection.insertMany(Array.from({ length: EACH }, (_, index) => buildOneOfEach(index)).flat())
  journal = mongoJournal(client.db()) as Required<JournalStore>
  await journal.countOpen()

  await client.db().createCollection('system.profile', { capped: true, size: 2 ** 24 })
  await client.db().setProfilingLevel('all')
})
afterAll(async () => {
  await client?.close()
  await server?.stop()
})

/** `examined` is the most keys or documents that one command has read. */
async function profile<T>(run: () => Promise<T>): Promise<{ result: T; commands: number; examined: number }> {
  const log = client.db().collection<{ keysExamined?: number; docsExamined?: number }>('system.profile')
  const filter = { ns: `${client.db().databaseName}.billonce_journal` }
  const skip = await log.countDocuments(filter)
  const result = await run()
  const commands = await log.find(filter, { skip }).toArray()
  const counts = commands.flatMap(({ keysExamined = 0, docsExamined = 0 }) => [keysExamined, docsExamined])
  return { result, commands: commands.length, examined: Math.max(...counts) }
}

const wanted = createEntry('retried', 200, 'rejected')
const nothingDue = { bodiesAtMs: START_MS - 1, entriesAtMs: { charge: START_MS - 1 } }
const allDue = { bodiesAtMs: 2 * START_MS, entriesAtMs: { charge: 2 * START_MS } }
const getEntries = ({ entries }: Page): readonly JournalEntry[] => entries

test.each<[name: string, commands: number, found: number, read: () => Promise<readonly unknown[]>]>([
  ['get', 1, 1, async () => [await journal.get(endpoint, wanted.key)].filter(Boolean)],
  ['getByKey', 1, 1, () => journal.getByKey(wanted.key)],
  ['history', 1, 2, () => journal.history(wanted)],
  ['a list by ID', 2, 2, () => journal.list({ operationId: wanted.operationId }, LIMIT).then(getEntries)],
  ['a list by key prefix', 2, 2, () => journal.list({ keyPrefix: wanted.key.slice(0, -2) }, LIMIT).then(getEntries)],
  ['an idle scope', 2, 0, () => journal.listDeliverable({ endpoint, scope: 'idle' }, LIMIT).then(getEntries)],
  ['listPrunable with nothing due', 4, 0, () => journal.listPrunable(place, nothingDue, LIMIT).then(getEntries)],
  ['listPrunableScopes with nothing due', 4, 0, () => journal.listPrunableScopes(endpoint, nothingDue)],
])('%s reads no other operations', async (_, commands, found, read) => {
  const cost = await profile(read)
  expect(cost.commands).toEqual(commands)
  expect(cost.result).toHaveLength(found)
  expect(cost.examined).toBeLessThanOrEqual(5)
})

describe.each<[name: string, commands: number, list: (limit: number, after?: Cursor) => Promise<Page>]>([
  ['all entries', 2, (...page) => journal.list({}, ...page)],
  ['all entries, newest first', 2, (...page) => journal.listNewest(place, ...page)],
  ['deliverable entries', 2, (...page) => journal.listDeliverable(place, ...page)],
  ['open entries', 2, (...page) => journal.list({ endpoint, states: OPEN_STATES }, ...page)],
  ['open entries, newest first', 2, (...page) => journal.listNewest({ ...place, states: OPEN_STATES }, ...page)],
  ['flagged entries', 4, (...page) => journal.listNewest({ ...place, flagged: true }, ...page)],
  ['unhandled entries', 2, (...page) => journal.listUnhandled(place, ...page)],
  ['prunable entries', 4, (...page) => journal.listPrunable(place, allDue, ...page)],
])('%s', (_, commands, list) => {
  test.each([0, EACH / 2])('the page after %i entries reads little more than itself', async (skipped) => {
    const after = skipped > 0 ? (await list(skipped)).next : undefined
    const cost = await profile(() => list(LIMIT, after))
    expect(cost.commands).toEqual(commands)
    expect(cost.result.entries).toHaveLength(LIMIT)
    expect(cost.examined).toBeLessThanOrEqual(2 * LIMIT)
  })
})

test('a list of flagged cancellations does not query later payments', async () => {
  const filter = { ...place, states: ['canceled'], flagged: true } as const
  expect((await profile(() => journal.listNewest(filter, LIMIT))).commands).toBe(2)
})

test.each(['earlier', 'later'] as const)('listSuccesses reads only what it returns on the %s side', async (side) => {
  const filter = { ...place, kind: 'charge', atMs: START_MS + 1000 + EACH / 2, side }
  const cost = await profile(() => journal.listSuccesses(filter, LIMIT))
  expect(cost.result).toHaveLength(LIMIT)
  expect(cost.examined).toBeLessThanOrEqual(LIMIT + 1)
})

test('countOpen reads no final entries', async () => {
  const { result, commands, examined } = await profile(() => journal.countOpen())
  expect(commands).toBe(2)
  expect(result.map(({ count }) => count)).toEqual(OPEN_STATES.map(() => EACH))
  expect(examined).toBeLessThanOrEqual(OPEN_STATES.length * (EACH + 1))
})

describe('a client', () => {
  const price = { customer: 'cus_1', amount: 1250, currency: 'eur' }
  const onSettled = { charge() {} }

  async function openClient(options: { onSettled?: typeof onSettled }) {
    const place = { endpoint, scope: crypto.randomUUID() }
    const billing = createBillingClient({
      baseUrl: endpoint,
      scope: place.scope,
      credentials: {},
      journal: mongoJournal(client.db()),
      fetch: () => Promise.resolve(Response.json({ id: 'ch_1', status: 'succeeded', ...price })),
      ...options,
    })
    onTestFinished(() => billing.close())
    await billing.charge(price, { operationId: 'first' })

    // A handler's success is stored after the call has returned. That write must not count towards the next profile.
    await expect.poll(() => journal.listUnhandled?.(place, 1), { timeout: 30_000 }).toMatchObject({ entries: [] })
    return billing
  }

  test.each([
    ['two commands', 2, {}],
    ['three commands with onSettled', 3, { onSettled }],
  ])('charges with %s', async (_, commands, options) => {
    const billing = await openClient(options)

    const cost = await profile(async () => {
      const outcome = await billing.charge(price, { operationId: 'second' })
      // This waits until the handler's success is stored.
      await billing.close()
      return outcome
    })
    expect(cost).toMatchObject({ result: { status: 'succeeded' }, commands, examined: 1 })
  })

  test('polls an idle scope with less than one command a second', async () => {
    const billing = await openClient({ onSettled })
    const { commands, examined } = await profile(() => billing.resume())
    expect(commands).toBeGreaterThan(0)
    expect(commands).toBeLessThan(POLL_INTERVAL_MS / 1000)
    // `resume()` also counts the open entries, which belong to another scope here.
    expect(examined).toBe((await profile(() => journal.countOpen())).examined)
  })
})

test("the first counts of 200 meters share their reads, even as a process's first calls", async () => {
  const own = await new mongoose.mongo.MongoClient(newMongoUrl(server), { monitorCommands: true }).connect()
  onTestFinished(() => own.close())
  await mongoJournal(own.db()).countOpen()
  const commands: string[] = []
  own.on('commandStarted', ({ commandName }) => commands.push(commandName))
  await using billing = createBillingClient({ baseUrl: endpoint, scope, journal: mongoJournal(own.db()) })

  const count = (customer: string) => meter(billing, 'exports', { customer, flushEveryMs: 600_000 }).add()
  await Promise.all(Array.from({ length: 200 }, (_, number) => count(`cus_${number}`)))

  expect(commands.filter((name) => name === 'insert')).toHaveLength(200)
  expect(commands.length).toBeLessThan(210)
})
