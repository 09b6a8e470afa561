/**
 * Compares the MongoDB journal with the same two writes by hand, on a standalone server. Then compares calls beside
 * 10,000 and 100,000 final entries, and counts the commands of an idle `start()` for as long as all this takes.
 */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { createBillingClient } from 'billonce'
import { mongoJournal } from 'billonce/stores/mongodb'
import mongoose from 'mongoose'
import { nest, toChangingFields } from '../src/journals/mongodb/documents.ts'
import type { OperationDocument } from '../src/journals/mongodb/documents.ts'
import { sampleEntry } from '../src/testing/store-suite.ts'
import { buildDocument } from '../test/journals/mongodb/fill.ts'
import { newMongoUrl, startMongod } from '../test/support/mongodb.ts'
import { median, progress, ratios, report } from './report.ts'
import type { Cell } from './report.ts'
import { firstRound, roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(9)
const [FEW, MANY] = [sized(10_000, 1000), sized(100_000, 2000)]
const MIN_IDLE_MS = sized(65_000, 0)
/** What the journal sends to a standalone server. With `w: 'majority'`, the baseline would not wait for the disk. */
const DURABLE = { writeConcern: { w: 1, j: true, wtimeout: 5000 } } as const
const PRICE = { customer: 'cus_1', amount: 1250, currency: 'eur' }

type Operate = (operationId: string) => Promise<unknown>

const server = await startMongod()
const opened: { close(): Promise<void> }[] = []

/** A client on a database of its own. Monitoring commands costs time, so it is off where times are compared. */
async function open({ finals = 0, monitorCommands = false, hasHandler = false }) {
  const client = await new mongoose.mongo.MongoClient(newMongoUrl(server), { monitorCommands }).connect()
  const journal = mongoJournal(client.db())
  const { endpoint, scope } = sampleEntry()
  const billing = createBillingClient({
    baseUrl: endpoint,
    scope,
    credentials: {},
    journal,
    fetch: () => Promise.resolve(Response.json({ id: 'ch_1', status: 'succeeded', ...PRICE })),
    ...(hasHandler && { onSettled: { charge() {} } }),
  })
  opened.unshift(billing, client)
  const charge: Operate = async (operationId) =>
    assert.equal((await billing.charge(PRICE, { operationId })).status, 'succeeded')
  await charge('first')
  const collection = client.db().collection<OperationDocument>('billonce_journal')
  const buildFinal = (): OperationDocument =>
    buildDocument(sampleEntry({ operationId: crypto.randomUUID(), state: 'succeeded', namedAtMs: Date.now() }))
  for (let count = 0; count < finals; count += 1000) {
    progress(`${count} of ${finals} final entries`)
    await collection.insertMany(Array.from({ length: 1000 }, buildFinal))
  }
  let commands = 0
  client.on('commandStarted', () => (commands += 1))
  return { journal, collection, charge, billing, poll: () => billing.resume(), countCommands: () => commands }
}

async function measureRate(operate: Operate, concurrency: number): Promise<number> {
  const each = sized(concurrency === 1 ? 30 : 5, 1)
  const began = performance.now()
  await Promise.all(
    Array.from({ length: concurrency }, async () => {
      for (let count = 0; count < each; count += 1) await operate(crypto.randomUUID())
    }),
  )
  return (1000 * each * concurrency) / (performance.now() - began)
}

/** Returns a row with both rates and their ratio. */
async function compare(name: string, base: Operate, other: Operate, concurrency = 1): Promise<Cell[]> {
  const [baseRates, otherRates]: [number[], number[]] = [[], []]
  for (let round = firstRound; round <= ROUNDS; round += 1) {
    progress(`round ${round} of ${ROUNDS}: ${name}`)
    const [baseRate, otherRate] = [await measureRate(base, concurrency), await measureRate(other, concurrency)]
    if (round === 0) continue
    baseRates.push(baseRate)
    otherRates.push(otherRate)
  }
  return [name, median(baseRates), median(otherRates), median(ratios(otherRates, baseRates))]
}

try {
  const idle = await open({ monitorCommands: true, hasHandler: true })
  const idleSince = performance.now()
  idle.billing.start()

  const commands: Cell[][] = []
  for (const hasHandler of [false, true]) {
    const { charge, countCommands } = await open({ monitorCommands: true, hasHandler })
    await charge('second')
    commands.push([hasHandler ? 'a charge with onSettled' : 'a charge', countCommands()])
  }

  const { journal, collection } = await open({})
  const document = buildDocument(sampleEntry({ state: 'sending' }))
  const $set = nest('newest', toChangingFields(sampleEntry({ state: 'succeeded', version: 2 })))
  const byHand: Operate = async (_id) => {
    await collection.insertOne({ ...document, _id, keys: [_id] }, DURABLE)
    assert.equal((await collection.updateOne({ _id }, { $set }, DURABLE)).modifiedCount, 1)
  }
  const withJournal: Operate = async (operationId) => {
    await journal.insert(sampleEntry({ operationId, state: 'sending' }), [])
    assert.ok(await journal.replace(sampleEntry({ operationId, state: 'succeeded', version: 2 })))
  }
  const writes = [
    await compare('1 at a time', byHand, withJournal),
    await compare('64 at a time', byHand, withJournal, 64),
  ]

  const [few, many] = [await open({ finals: FEW, hasHandler: true }), await open({ finals: MANY, hasHandler: true })]
  const growth = [await compare('charge', few.charge, many.charge), await compare('idle resume()', few.poll, many.poll)]

  await sleep(Math.max(0, idleSince + MIN_IDLE_MS - performance.now()))
  commands.push(['a second of an idle start()', (1000 * idle.countCommands()) / (performance.now() - idleSince)])
  progress()
  report({
    name: 'mongodb',
    tables: [
      { title: 'Commands', head: ['', 'commands'], rows: commands },
      {
        title: 'Operations a second, of two durable writes each',
        head: ['', 'by hand', 'journal', 'ratio'],
        rows: writes,
      },
      { title: 'Calls a second, beside final entries', head: ['', `${FEW}`, `${MANY}`, 'ratio'], rows: growth },
    ],
  })
} finally {
  for (const resource of opened) await resource.close()
  await server.stop()
}
