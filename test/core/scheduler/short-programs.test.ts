/** Random short scripts, whose calls, `resume()`, `start()` and `close()` overlap. The server fails once. */
import { apiDialect, createBillingClient, memoryJournal } from 'billonce'
import { createTenants } from 'billonce/tenants'
import { createFakeApi, loseResponse, status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { fc } from '../../support/fast-check.ts'
import { isFull, shareOf } from '../../support/length.ts'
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
  },
})

const sleep = (ms: number) => new Promise<void>((resolve) => setTimeout(resolve, ms))

function setUpScript({ hasTenants, hasHandler, journalMs, latencyMs, fault, failedRequest }: Program) {
  const { fetch, ledger } = createFakeApi({ latencyMs, faults: [FAULTS[fault](failedRequest)] })
  let isJournalClosed = false
  const memory = memoryJournal()
  const store = interceptJournal(memory, (_, run) => (isJournalClosed ? Promise.reject(createJournalError()) : run()))
  const options = {
    baseUrl: BASE_URL,
    journal: slowJournal(store, journalMs),
    dialect,
    fetch,
    ...(hasHandler && { onSettled: { charge: () => sleep(200) } }),
  }

  const sender = hasTenants
    ? createTenants({ ...options, credentials: ({ scope }) => ({ scope, headers: {} }) })
    : createBillingClient({ ...options, scope: SCOPE })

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

test('resume() delivers every write whose call began before it, and close() never makes it throw', async () => {
  const property = fc.asyncProperty(programs, (program) => settled(play(program)))

  await fc.assert(property, { numRuns: isFull ? shareOf(10_000) : 150 })
})
