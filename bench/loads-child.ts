/**
 * Runs one step of a load in this process, and throws unless it has covered every write. Its last line on stdout is the
 * CPU time in milliseconds. loads.bench.ts and test/cli/large-loads.test.ts start it with a limited heap.
 */
import assert from 'node:assert/strict'
import { readFileSync, writeFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { createBillingClient, defineWrite, memoryJournal, standard } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { deliverAll, findAlerts, listEntries, prune, retryAll } from 'billonce/admin'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createTenants } from 'billonce/tenants'
import type { TenantsOptions } from 'billonce/tenants'
import { run } from '../src/cli/program.ts'
import { forEachConcurrent } from '../src/core/async.ts'

export type Step = keyof typeof STEPS

export interface LoadOptions {
  readonly step: Step
  /** An SQLite file, which the steps of one load share. */
  readonly path: string
  readonly count: number
  readonly bodyBytes: number
}

const { step, path, count, bodyBytes } = JSON.parse(process.argv[2] ?? '') as LoadOptions
const decision = ['--by', 'Ada', '--why', 'checked']
const usage = { meter: 'tokens', quantity: 1, metadata: { prompt: 'a'.repeat(bodyBytes) } }
let receipts = 0

function createClient(options: Partial<BillingClientOptions> = {}): BillingClient {
  return createBillingClient({
    baseUrl: 'https://api.test',
    scope: 'shop/test',
    fetch: async () => Response.json({ id: `us_${(receipts += 1)}` }),
    ...options,
    journal: options.journal ?? sqliteJournal({ path }),
  })
}

async function queueAll(billing: BillingClient): Promise<void> {
  const atOnce = bodyBytes > 10_000 ? 2 : 100
  for (let start = 0; start < count; start += atOnce) {
    const ids = Array.from({ length: Math.min(atOnce, count - start) }, (_, index) => `job-${start + index}`)
    await Promise.all(ids.map((operationId) => billing.recordUsage(usage, { operationId, background: true })))
  }
}

async function fill(respond: () => Response, state: 'succeeded' | 'rejected' | 'unknown'): Promise<void> {
  const journal = sqliteJournal({ path })
  const billing = createClient({ journal, fetch: async () => respond() })
  await queueAll(billing)

  let keys: string[] = []
  // A pass stops after a few writes without a result.
  while (keys.length < count) {
    await billing.resume()
    keys = []
    for await (const { key } of listEntries(billing, { states: [state] })) keys.push(key)
  }

  writeFileSync(`${path}.keys`, keys.join('\n'))
  await billing.close()
  await journal.close()
}

const readKeys = (): string[] => readFileSync(`${path}.keys`, 'utf8').split('\n')

/** Runs a command with `--json`, and checks how many lines it prints. */
async function command(args: readonly string[], { lines = count, exitCode = 0 } = {}): Promise<void> {
  const write = process.stdout.write.bind(process.stdout)
  let printed = 0
  process.stdout.write = (text) => {
    printed += String(text).split('\n').length - 1
    return true
  }

  const code = await run(['node', 'billonce', ...args, '--journal', path, '--json'])
  process.stdout.write = write

  assert.equal(code, exitCode)
  assert.equal(printed, lines)
}

/** The options of a worker whose handlers are slower than its API. */
function createTenantOptions() {
  const HANDLER_MS = 20
  const handled = new Set<string>()
  const options: TenantsOptions = {
    baseUrl: 'https://api.test',
    credentials: ({ scope }) => ({ scope, headers: {} }),
    fetch: async () => Response.json({ id: `us_${(receipts += 1)}` }),
    onSettled: { usage: (_, { scope }) => sleep(HANDLER_MS).then(() => handled.add(scope)) },
  }
  return { options, handled }
}

async function assertTooLarge(call: Promise<unknown>): Promise<void> {
  await assert.rejects(call, { name: 'InvalidInputError', message: /larger than 1 MB/ })
}

const STEPS = {
  /** No handler ends until every event is sent. */
  async burst() {
    const kept: Promise<unknown>[] = []
    let handled = 0
    let release!: () => void
    const released = new Promise<void>((resolve) => (release = resolve))
    const onSettled = { usage: () => released.then(() => void (handled += 1)) }
    const billing = createClient({ waitUntil: (work) => void kept.push(work), onSettled })

    await queueAll(billing)
    // oxlint-disable-next-line no-unmodified-loop-condition -- the client's `fetch` changes it
    while (receipts < count) await sleep(50)
    release()
    await Promise.all(kept)

    assert.equal(handled, count)
  },

  /** Each call passes `count` bytes, or a twentieth as many rows. */
  async 'file in the parameters'() {
    const pages = defineWrite({
      kind: 'pages',
      path: 'v1/pages',
      method: 'POST',
      readParams: ({ file }: { readonly file: ArrayLike<unknown> }) => ({ pages: file.length }),
      readReceipt: () => ({ id: 'pg_1', reply: {} }),
    })
    const billing = createClient({ journal: memoryJournal(), writes: [pages] })
    const rows = Array.from({ length: count / 20 }, (_, id) => ({ id, sku: 'abcdef', count: 1 }))

    for (const file of [Buffer.alloc(count, 200), rows]) {
      await assertTooLarge(billing.recordUsage({ ...usage, metadata: { file } }, { operationId: 'job-1' }))
      // A parameter that is not sent has a higher limit.
      if (count > 10_000_000) await assertTooLarge(billing.write(pages, { file }, { operationId: 'job-1' }))
    }
  },

  async deliverAll() {
    let handled = 0
    const billing = createClient({ onSettled: { usage: () => void (handled += 1) } })

    await queueAll(billing)
    await deliverAll(billing)

    assert.equal(handled, count)
  },

  'fill with succeeded': () => fill(() => Response.json({ id: `us_${(receipts += 1)}` }), 'succeeded'),
  'fill with rejected': () => fill(() => Response.json({ error: 'unknown_meter' }, { status: 400 }), 'rejected'),
  'fill with unknown': () => fill(() => Response.json({ id: 'us_1', quantity: 2 }), 'unknown'),

  async 'fill with pending in many scopes'() {
    const journal = sqliteJournal({ path })
    const credentials = (): Promise<never> => Promise.reject(new Error('Signed out.'))
    const tenants = createTenants({ ...createTenantOptions().options, journal, credentials })
    const scopes = Array.from({ length: count }, (_, index) => `org_${index}`)

    await forEachConcurrent(scopes, 100, (scope) => tenants.client(scope).recordUsage(usage, { operationId: 'job-1' }))

    writeFileSync(`${path}.keys`, '')
    await tenants.close()
    await journal.close()
  },

  async 'resume, a scope for each write'() {
    const { options, handled } = createTenantOptions()
    Object.assign(globalThis, { tenantOptions: options })
    writeFileSync(`${path}.mjs`, 'export default globalThis.tenantOptions')

    await command(['resume', '--config', `${path}.mjs`], { lines: 1 })

    assert.equal(handled.size, count)
  },

  async 'tenants.resume(), a scope for each write'() {
    const { options, handled } = createTenantOptions()

    await createTenants({ ...options, journal: sqliteJournal({ path }) }).resume()

    assert.equal(handled.size, count)
  },

  list: () => command(['list', '--limit', String(count)]),
  'list all but one': () => command(['list', '--limit', String(count - 1)], { lines: count - 1 }),
  export: () => command(['export']),
  alerts: () => command(['alerts'], { exitCode: 1 }),
  'acknowledge keys': () => command(['acknowledge', ...readKeys(), ...decision]),
  'acknowledge --all': () => command(['acknowledge', '--all', 'rejected', ...decision]),

  async evidence() {
    // Right after an attempt, billonce rejects the evidence that it had no effect.
    const now = Date.now.bind(Date)
    Date.now = () => now() + 3_600_000

    await command(['evidence', ...readKeys(), '--not-applied', ...decision])
  },

  async reconcile() {
    writeFileSync(`${path}.mjs`, "export const lookUp = () => ({ found: 'unclear' })")
    await command(['reconcile', '--config', `${path}.mjs`], { lines: 1, exitCode: 1 })
  },

  async 'look-ups of resume()'() {
    let lookUps = 0
    const billing = createClient({
      dialect: standard({ lookUp: { path: ({ key }) => `v1/operations/${key}` } }),
      fetch: async () => ((lookUps += 1), new Response(null, { status: 404 })),
      retry: { deadlineMs: 600_000 },
    })

    await billing.resume()

    assert.equal(lookUps, count)
  },

  /** Large writes get a handler that is far slower than the API. */
  async retryAll() {
    const onSettled = { usage: () => sleep(bodyBytes > 10_000 ? 1500 : 0) }
    const options = { reason: 'rejected', notSentElsewhere: true, by: 'Ada', why: 'fixed' } as const
    const billing = createClient({ onSettled })

    const { succeeded } = await retryAll(billing, options)

    assert.equal(succeeded, count)
    assert.deepEqual(await findAlerts(billing), [])
  },

  async prune() {
    const { bodies } = await prune(createClient(), { bodiesAfterMs: 0 })

    assert.equal(bodies, count)
  },
} satisfies Record<string, () => Promise<void>>

const before = process.cpuUsage()
await STEPS[step]()
const { user, system } = process.cpuUsage(before)

process.stdout.write(`${(user + system) / 1000}\n`, () => process.exit())
