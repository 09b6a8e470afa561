/**
 * What it costs and gains that a customer's newest event arrives last, beside the previous release. It runs in virtual time.
 * The first table has meters that may only add up, and the second has meters that keep their last value.
 */
import assert from 'node:assert/strict'
import type { BillingClient } from 'billonce'
import { MINUTE_MS } from '../src/core/util/time.ts'
import { play, sleep } from './order-world.ts'
import type { World } from './order-world.ts'
import { progress, report } from './report.ts'
import type { Cell } from './report.ts'
import { sized } from './size.ts'
import { loadVersion, VERSIONS } from './versions.ts'

type History = (world: World) => Promise<void>

const SEEDS = sized(5, 1)
const FLOW_MS = sized(30, 1) * MINUTE_MS
const CUSTOMERS = sized(30, 3)

const failWith = (status: number) => () => new Response(null, { status })
const pick = (world: World, count: number): number => Math.floor(world.random() * count)

/** Calls `record` at random times. */
async function flow(world: World, perMinute: number, record: () => unknown, durationMs = FLOW_MS): Promise<void> {
  for (const untilMs = Date.now() + durationMs; Date.now() < untilMs;) {
    await record()
    await sleep(Math.ceil((-Math.log(1 - world.random()) * MINUTE_MS) / perMinute))
  }
}

function startWorker(world: World, options?: Parameters<World['openClient']>[0]): BillingClient {
  const billing = world.openClient(options)
  billing.start()
  return billing
}

/** Reports `rounds` values for each customer. */
async function reportAll(world: World, billing: BillingClient, rounds: number): Promise<void> {
  for (let round = 0; round < rounds; round += 1) {
    for (let n = 0; n < CUSTOMERS; n += 1) await world.record(billing, `cus_${n}`)
    await sleep(10_000)
  }
}

/** Leaves four values of each customer open, in an outage of five minutes. */
async function queueInOutage(world: World): Promise<BillingClient> {
  const billing = startWorker(world)
  world.fail = failWith(503)
  await reportAll(world, billing, 4)
  await sleep(5 * MINUTE_MS)
  world.fail = () => undefined
  return billing
}

const COSTS: Record<string, History> = {
  async 'a steady flow at an API that takes 5 s'(world) {
    world.latencyMs = 5000
    const billing = startWorker(world)
    await flow(world, 40, () => world.record(billing, `cus_${pick(world, 3)}`))
    await world.drain()
  },

  async 'a cron job of 50 s every ten minutes'(world) {
    world.latencyMs = 400
    const web = world.openClient({ credentials: () => Promise.reject(new Error('It only queues.')) })
    for (let run = 0; run < sized(12, 1); run += 1) {
      await flow(world, 20, () => world.record(web, 'cus_1'), 10 * MINUTE_MS)
      const cron = world.openClient()
      await cron.resume({ timeLimitMs: 50_000 })
      await cron.close()
    }
  },

  async 'a script with two events for each customer'(world) {
    const billing = world.openClient()
    for (let n = 0; n < 20 * CUSTOMERS; n += 1) await world.record(billing, `cus_${n >> 1}`)
    await world.library.deliverAll(billing)
    await billing.close()
  },

  async 'batches of 100 events for 20 customers'(world) {
    const { fetchInBatches, orb } = world.library
    const dialect = orb({ valueField: 'quantity' })
    const fetch: typeof globalThis.fetch = async (_, init) => {
      type Event = { external_customer_id: string; properties: { quantity: number } }
      const { events } = JSON.parse(init?.body as string) as { events: Event[] }
      const usage = events.map((one) => ({ customer: one.external_customer_id, quantity: one.properties.quantity }))
      return (await world.receive(usage)) ?? Response.json({ validation_failed: [] })
    }

    const billing = startWorker(world, { dialect, concurrency: 100, fetch: fetchInBatches(dialect.batches, { fetch }) })
    const record = () => world.record(billing, `cus_${pick(world, 20)}`)
    await flow(world, 60, () => Promise.all(Array.from({ length: 100 }, record)), FLOW_MS / 60)
    await world.drain()
  },

  async '100 tenants, with five minutes of 503s'(world) {
    const tenants = world.library.createTenants({
      ...world.options,
      credentials: ({ scope }) => ({ scope, headers: {} }),
    })
    tenants.start()
    const downAtMs = Date.now() + FLOW_MS / 6
    world.fail = () => Date.now() > downAtMs && Date.now() < downAtMs + 5 * MINUTE_MS && failWith(503)()

    const record = (tenant: number) => world.record(tenants.client(`org_${tenant}`), `cus_${tenant}`)
    await flow(world, 100, () => record(pick(world, 100)), FLOW_MS / 2)
    await world.drain()
    await tenants.close()
  },

  async 'one event that always gets a 500'(world) {
    const billing = startWorker(world)
    world.fail = ({ quantity }) => quantity === 3 && failWith(500)()
    await flow(world, 20, () => world.record(billing, 'cus_1'))
    await world.drain(1)
  },

  async 'three workers, 502s, and then five requests a second'(world) {
    const workers = [1, 2, 3].map(() => startWorker(world))
    const record = () => world.record(workers[pick(world, 3)] as BillingClient, `cus_${pick(world, 200)}`)

    await flow(world, 70, record, FLOW_MS / 15)
    world.fail = failWith(502)
    await flow(world, 70, record, FLOW_MS / 3)
    world.limit(5, 502)
    await flow(world, 70, record)
    await world.drain()
  },
}

const GAINS: Record<string, History> = {
  async 'two changes at once, without a fault'(world) {
    const billing = startWorker(world)
    await sleep(1000)
    for (let n = 0; n < 2 * CUSTOMERS; n += 1) await world.record(billing, `cus_${n >> 1}`)
    await world.drain()
  },

  async 'an outage, start()'(world) {
    await queueInOutage(world)
    await world.drain()
  },

  async 'an outage, resume()'(world) {
    await (await queueInOutage(world)).close()
    await world.openClient().resume()
  },

  async 'an outage, then a restart during the recovery'(world) {
    const first = await queueInOutage(world)
    await world.drain(3.5 * CUSTOMERS)
    await first.close({ withinMs: 0 })

    await reportAll(world, startWorker(world), 1)
    await world.drain()
  },

  async 'an outage, then 429s beyond five requests a second, start()'(world) {
    await queueInOutage(world)
    world.limit(5, 429)
    await world.drain()
  },

  async 'the same with Retry-After'(world) {
    await queueInOutage(world)
    world.limit(5, 429, { 'retry-after': '1' })
    await world.drain()
  },

  async 'the same with resume()'(world) {
    await (await queueInOutage(world)).close()
    world.limit(5, 429, { 'retry-after': '1' })
    await world.library.deliverAll(world.openClient())
  },

  async 'an outage, then a 429 for every third request'(world) {
    await queueInOutage(world)
    world.fail = () => world.random() < 1 / 3 && failWith(429)()
    await world.drain()
  },

  async 'an outage, three workers'(world) {
    const workers = [1, 2, 3].map(() => startWorker(world))
    world.fail = failWith(503)
    for (let round = 0; round < 4; round += 1) await reportAll(world, workers[round % 3] as BillingClient, 1)
    await sleep(5 * MINUTE_MS)
    world.fail = () => undefined
    await world.drain()
  },
}

const libraries = await Promise.all(VERSIONS.map(loadVersion))
for (const library of libraries) library.setLogger({ warn() {}, error() {} })

/** Plays each history with each version and seed. `measure` gets one version's worlds, and returns its cells. */
async function compare(histories: Record<string, History>, measure: (worlds: World[]) => Cell[]): Promise<Cell[][]> {
  const rows: Cell[][] = []
  for (const [name, history] of Object.entries(histories)) {
    progress(name)
    const row: Cell[] = [name]
    for (const library of libraries) {
      const worlds: World[] = []
      for (let seed = 1; seed <= SEEDS; seed += 1) worlds.push(await play(library, seed, history))
      for (const { open } of worlds) assert.deepEqual([...open.keys()], name.includes('always gets') ? [3] : [], name)
      row.push(...measure(worlds))
    }
    rows.push(row)
  }
  return rows
}

const sum = (worlds: World[], count: (world: World) => number): number =>
  worlds.reduce((total, world) => total + count(world), 0)

const costs = await compare(COSTS, (worlds) => [
  sum(worlds, ({ waitsMs }) => Math.max(...waitsMs)) / SEEDS / 1000,
  sum(worlds, ({ requests }) => requests) / SEEDS,
])
const gains = await compare(GAINS, (worlds) => [
  `${sum(worlds, ({ wrong }) => wrong)} of ${sum(worlds, ({ customers }) => customers)}`,
  sum(worlds, ({ waitsMs }) => Math.max(...waitsMs)) / SEEDS / 1000,
])

progress()
const listHead = (...names: string[]): string[] => [
  '',
  ...VERSIONS.flatMap((one) => names.map((name) => `${name}, ${one}`)),
]
report({
  name: 'order',
  tables: [
    {
      title: `The cost, as the mean of ${SEEDS} seeds`,
      head: listHead('longest wait (s)', 'requests'),
      rows: costs,
    },
    { title: `Wrong last values in ${SEEDS} seeds`, head: listHead('wrong', 'longest wait (s)'), rows: gains },
  ],
})
