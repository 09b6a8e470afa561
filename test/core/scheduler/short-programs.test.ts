/** Random short scripts, whose calls, `resume()`, `start()`, `deliverAll` and `close()` overlap. */
import { apiDialect, createBillingClient, memoryJournal } from 'billonce'
import type { BillingClient, CredentialsRequest, Outcome } from 'billonce'
import { deliverAll, DeliveryIncompleteError } from 'billonce/admin'
import { meter } from 'billonce/meter'
import { createTenants } from 'billonce/tenants'
import { createFakeApi, loseResponse, status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { HOUR_MS, MINUTE_MS } from '../../../src/core/util/time.ts'
import { fc } from '../../support/fast-check.ts'
import { isFull, isLong } from '../../support/length.ts'
import { BASE_URL, coffee, SCOPE, settled, virtualTime } from '../../support/world.ts'
import { createJournalError, interceptJournal, slowJournal } from '../delivery/fault-injection.ts'

virtualTime()

const FAULTS = {
  '500': (request: number) => status(500, { request }),
  '409': (request: number) => status(409, { request }),
  'lost response': (request: number) => loseResponse({ request }),
}

const ACTIONS = ['call', 'background call', 'background call with tryAgain', 'resume', 'resume', 'start'] as const

/** When the next step begins: once this one has ended, in the same tick, or this many milliseconds after it began. */
const pauses = fc.oneof(fc.constantFrom('awaited', 'none'), fc.nat(20), fc.nat(300), fc.nat(3000))

const programs = fc.record({
  hasTenants: fc.boolean(),
  hasHandler: fc.boolean(),
  journalMs: fc.constantFrom(1, 5),
  latencyMs: fc.constantFrom(10, 200, 1000),
  fault: fc.constantFrom('500', '409', 'lost response'),
  failedRequest: fc.constantFrom(1, 1, 2, 3),
  steps: fc.array(fc.record({ action: fc.constantFrom(...ACTIONS), pause: pauses }), { minLength: 1, maxLength: 6 }),
  pauseBeforeClose: fc.oneof(fc.constant('awaited'), pauses),
})

type Program = typeof programs extends fc.Arbitrary<infer Value> ? Value : never

/** With a status path, a call with `tryAgain` reads the journal once more before it stores its entry. */
const dialect = apiDialect({
  name: 'shop',
  key: { header: 'Idempotency-Key' },
  writes: {
    charge: {
      statusPath: 'charges/{id}',
      read: ({ json }) => (json.status === 'succeeded' ? { status: 'succeeded', id: json.id } : undefined),
    },
    usage: { read: ({ json }) => (json.id ? { status: 'succeeded' } : undefined) },
  },
})

const sleep = (ms: number) => new Promise<void>((resolve) => setTimeout(resolve, ms))

/** What a script meets besides its one failed request. */
interface Surroundings {
  /** Responds in place of the server, unless it returns nothing. */
  readonly intercept?: (body: string) => Promise<Response> | undefined
  readonly isJournalDown?: () => boolean
  readonly onCharged?: (outcome: Outcome) => Promise<void>
  /** When each scope's first token expires. The `credentials` function replaces it after a 401. */
  readonly tokenExpiryMs?: number
}

function setUpScript(
  program: Program,
  { intercept, isJournalDown, onCharged, tokenExpiryMs = Infinity }: Surroundings = {},
) {
  const { hasTenants, hasHandler, journalMs, latencyMs, fault, failedRequest } = program
  const { fetch, ledger } = createFakeApi({ latencyMs, faults: [FAULTS[fault](failedRequest)] })
  let isJournalClosed = false
  const memory = memoryJournal()
  const store = interceptJournal(memory, (_, run) =>
    isJournalClosed || isJournalDown?.() ? Promise.reject(createJournalError()) : run(),
  )

  const refreshedScopes = new Set<string>()
  function credentials({ scope, previousStatus }: CredentialsRequest) {
    if (previousStatus === 401) refreshedScopes.add(scope)
    // The fake API would take a new `authorization` header for another account, with other keys.
    return { scope, headers: { token: refreshedScopes.has(scope) ? 'second' : 'first' } }
  }

  const options = {
    baseUrl: BASE_URL,
    journal: slowJournal(store, journalMs),
    dialect,
    async fetch(...args: Parameters<typeof fetch>) {
      const request = new Request(...args)
      if (request.headers.get('token') === 'first' && Date.now() >= tokenExpiryMs) return await fail(401)

      return await (intercept?.(await request.clone().text()) ?? fetch(request))
    },
    ...(hasHandler && { onSettled: { charge: (outcome: Outcome) => sleep(200).then(() => onCharged?.(outcome)) } }),
  }

  const sender = hasTenants
    ? createTenants({ ...options, credentials })
    : createBillingClient({ ...options, scope: SCOPE, ...(tokenExpiryMs < Infinity && { credentials }) })

  return {
    ledger,
    sender,
    memory,
    getClient: (index: number) => ('client' in sender ? sender.client(`org-${index % 2}`) : sender),
    // A client closes its default journal, and a script closes any other right afterwards.
    close: () => sender.close().then(() => (isJournalClosed = true)),
  }
}

/** Runs the program's steps, and then `resume()` and `close()`. */
async function play(program: Program): Promise<void> {
  const { close, getClient, ledger, memory, sender } = setUpScript(program)
  const called: string[] = []
  const passes: Promise<void>[] = []
  let isClosing = false

  const listBilled = () => ledger.effects.map(({ params }) => params['description'])

  async function resume(): Promise<void> {
    const owed = [...called]
    await sender.resume()
    if (isClosing) return

    expect(listBilled(), 'billed when resume() resolved').toEqual(expect.arrayContaining(owed))
    const { entries } = await memory.list({ states: ['succeeded'] }, 10)
    const confirmed = entries.map(({ operationId }) => operationId)
    expect(confirmed, 'stored as succeeded').toEqual(expect.arrayContaining(owed))
  }

  function begin(action: (typeof ACTIONS)[number], index: number): Promise<unknown> {
    if (action === 'start') return Promise.resolve(sender.start())
    if (action === 'resume') {
      const pass = resume()
      passes.push(pass)
      return pass
    }

    const operationId = `order-${index}`
    called.push(operationId)
    const options = { operationId, background: action !== 'call', tryAgain: action.endsWith('tryAgain') }
    return getClient(index).charge({ ...coffee, description: operationId }, options)
  }

  const steps = [...program.steps, { action: 'resume', pause: program.pauseBeforeClose } as const]
  for (const [index, { action, pause }] of steps.entries()) {
    // `close()` may reject a call that has stored nothing yet. The errors of the passes are thrown below.
    const ended = begin(action, index).catch(() => {})
    if (pause !== 'none') await (pause === 'awaited' ? ended : sleep(pause))
  }

  isClosing = true
  await close()
  await Promise.all(passes)

  expect(listBilled(), 'billed at most once').toEqual([...new Set(listBilled())])
}

test(
  'resume() delivers every write whose call began before it, and close() never makes it throw',
  { tags: 'full' },
  async () => {
    const property = fc.asyncProperty(programs, (program) => settled(play(program)))

    await fc.assert(property, { numRuns: isLong ? 10_000 : isFull ? 300 : 25 })
  },
)

const troubles = fc.record({
  outage: fc.constantFrom('none', 500, 503, 429, 'ECONNREFUSED', 'ECONNRESET', 'journal'),
  outageAfterMs: fc.oneof(fc.constant(0), fc.nat(300), fc.nat(3000)),
  outageMs: fc.constantFrom(100, 5000, MINUTE_MS, 10 * MINUTE_MS),
  /** The status that one more row always gets. */
  badRow: fc.constantFrom('none', 'none', 'none', 400, 403, 500),
  /** What the handler of a paid order queues. In a chain, each of three handlers queues another charge. */
  followUp: fc.constantFrom('nothing', 'count', 'chain'),
  tokenLifeMs: fc.oneof(fc.constant(Infinity), fc.constant(0), fc.nat(3000)),
  /** If set, the script counts once before `deliverAll`, and again this long after that has begun. */
  lateCountMs: fc.option(fc.nat(12), { freq: 2 }),
})

type Trouble = typeof troubles extends fc.Arbitrary<infer Value> ? Value : never

/** `deliverAll` need not send a count that comes after it has begun. Its size tells it from the others in a sum. */
const LATE_COUNT = 1000

function fail(how: number | string): Promise<Response> {
  if (typeof how === 'string') return Promise.reject(new TypeError('fetch failed', { cause: { code: how } }))
  return Promise.resolve(Response.json({ error: { code: 'no' } }, { status: how }))
}

/** Runs the program's steps, and ends with `deliverAll`. */
async function playToTheEnd(program: Program, trouble: Trouble): Promise<void> {
  const { badRow, followUp, lateCountMs, outage, outageAfterMs, outageMs, tokenLifeMs } = trouble
  const downAtMs = Date.now() + outageAfterMs
  const isDown = () => outage !== 'none' && Date.now() >= downAtMs && Date.now() < downAtMs + outageMs
  const owed = new Set<string>()
  let counted = 0
  let hasHandlerFailed = false

  const { close, getClient, ledger, sender } = setUpScript(program, {
    tokenExpiryMs: Date.now() + tokenLifeMs,
    isJournalDown: () => outage === 'journal' && isDown(),
    intercept(body) {
      if (outage !== 'journal' && isDown()) return fail(outage)
      return body.includes('bad-row') ? fail(badRow) : undefined
    },
    onCharged: (outcome) =>
      queueFollowUp(outcome).catch((error: unknown) => {
        hasHandlerFailed = true
        throw error
      }),
  })

  const counter = meter(getClient(0), 'orders', { flushEveryMs: HOUR_MS })

  async function count(): Promise<void> {
    await counter.add(1)
    counted += 1
  }

  async function charge(billing: BillingClient, operationId: string, action = 'background call'): Promise<void> {
    // A call that the journal's outage rejects has queued nothing.
    if (outage !== 'journal') owed.add(operationId)
    const options = { operationId, background: action !== 'call', tryAgain: action.endsWith('tryAgain') }
    await billing.charge({ ...coffee, customer: operationId, description: operationId }, options)
    owed.add(operationId)
  }

  async function queueFollowUp({ operationId, status: result }: Outcome): Promise<void> {
    if (result !== 'succeeded') return
    if (followUp === 'chain' && !operationId.endsWith('-fee-fee-fee')) await charge(getClient(0), `${operationId}-fee`)
    if (followUp === 'count') await count()
  }

  async function begin(action: (typeof ACTIONS)[number], index: number): Promise<unknown> {
    if (action === 'start') return sender.start()
    return await (action === 'resume' ? sender.resume() : charge(getClient(index), `order-${index}`, action))
  }

  if (badRow !== 'none') await charge(getClient(0), 'bad-row').catch(() => {})
  for (const [index, { action, pause }] of program.steps.entries()) {
    const ended = begin(action, index).catch(() => {})
    if (pause !== 'none') await (pause === 'awaited' ? ended : sleep(pause))
  }

  if (lateCountMs !== null) {
    await count().catch(() => {})
    void sleep(lateCountMs).then(() => counter.add(LATE_COUNT).catch(() => {}))
  }

  const error: unknown = await deliverAll(sender).catch((thrown: unknown) => thrown)
  const effects = ledger.effects.map(({ params }) => params)
  await close()

  const charged = effects.flatMap(({ description }) => description ?? [])
  const billedCount = effects.reduce((sum, { quantity = 0 }) => sum + Number(quantity), 0)
  expect(charged, 'billed at most once').toEqual([...new Set(charged)])
  // `deliverAll` does not wait for a failed handler to recover.
  if (hasHandlerFailed && error instanceof DeliveryIncompleteError) return

  const hasBadRow = owed.delete('bad-row')
  expect(error).toEqual(hasBadRow ? expect.any(DeliveryIncompleteError) : undefined)
  expect(charged, 'the good rows').toEqual(expect.arrayContaining([...owed]))
  if (!hasBadRow) expect(billedCount, 'the counts').toBeOneOf([counted, counted + LATE_COUNT])
}

test('deliverAll bills each queued write once, and throws only for a lasting fault', async () => {
  const property = fc.asyncProperty(programs, troubles, (program, trouble) => settled(playToTheEnd(program, trouble)))

  await fc.assert(property, { numRuns: isLong ? 4000 : isFull ? 100 : 4 })
})
