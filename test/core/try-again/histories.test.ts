/**
 * Every sequence of a few everyday steps, at eight kinds of server. The application follows the two rules of `tryAgain`:
 * its processes share a journal, and it does not call for an order that its own data shows as paid.
 */
import { createBillingClient, memoryJournal, RevisionRefusedError } from 'billonce'
import { expect, test } from 'vitest'
import { casesOfRun, isLong } from '../../support/length.ts'
import { advanceTime, BASE_URL, SCOPE, settled, virtualTime } from '../../support/world.ts'
import { createDialect, ShopServer, withCard } from './server.ts'
import type { Middleware } from './server.ts'

virtualTime()

type Mistake = 'does not check its own data' | 'has a journal for each process'

interface Setup extends Middleware {
  readonly operationIds?: 'shared' | 'local'
}

function createShop({ operationIds, ...middleware }: Setup, mistake?: Mistake) {
  const server = new ShopServer(middleware)
  const order = { parcels: 0, needsLookUp: false }
  let tokens = 0

  function createJournals() {
    const first = memoryJournal()
    return [first, mistake === 'has a journal for each process' ? memoryJournal() : first]
  }
  let journals = createJournals()

  const startProcesses = () =>
    journals.map((journal) =>
      createBillingClient({
        baseUrl: BASE_URL,
        scope: SCOPE,
        journal,
        operationIds,
        fetch: server.fetch,
        dialect: createDialect(),
        onSettled: { charge: ({ status }) => void (order.parcels += Number(status === 'succeeded')) },
      }),
    )
  let processes = startProcesses()
  const close = () => Promise.all(processes.map((billing) => billing.close()))

  /** A good card gets a new token on each click. */
  async function pay(process: 0 | 1, token = `good-${++tokens}`): Promise<void> {
    if (order.parcels > 0 && mistake !== 'does not check its own data') return
    try {
      await processes[process]!.charge(withCard(token), { operationId: 'order-1', tryAgain: true })
    } catch (error) {
      if (!(error instanceof RevisionRefusedError)) throw error
      order.needsLookUp = true
    }
  }

  async function restart({ losesJournal = false } = {}): Promise<void> {
    await close()
    if (losesJournal) journals = createJournals()
    processes = startProcesses()
  }

  return { server, order, pay, restart, close }
}

const STEPS = {
  'a bad card at A': (shop) => shop.pay(0, 'bad'),
  'a bad card at B': (shop) => shop.pay(1, 'bad'),
  'a good card at A': (shop) => shop.pay(0),
  'a good card at B': (shop) => shop.pay(1),
  'a double click': (shop) => Promise.all([shop.pay(0), shop.pay(0)]),
  'both processes at once': (shop) => Promise.all([shop.pay(0), shop.pay(1)]),
  'the bank lifts its block': async (shop) => (shop.server.isBankBlocking = false),
  'a restart': (shop) => shop.restart(),
  'a lost response': async (shop) => (shop.server.losses = 1),
  'a 400 after charging': async (shop) => (shop.server.errorAfterEffect = [400, { error: 'No email was sent.' }]),
  'a lost journal': (shop) => shop.restart({ losesJournal: true }),
} satisfies Record<string, (shop: ReturnType<typeof createShop>) => Promise<unknown>>
type Step = keyof typeof STEPS

function listHistories(length: number): Step[][] {
  if (length === 0) return [[]]
  return listHistories(length - 1).flatMap((history) => Object.keys(STEPS).map((step) => [...history, step as Step]))
}

/** Plays the steps a minute apart. At the end, the customer offers a good card. */
async function play(history: readonly Step[], setup: Setup, mistake?: Mistake) {
  const shop = createShop(setup, mistake)
  for (const step of [...history, 'a good card at A'] as const) {
    await settled<unknown>(STEPS[step](shop))
    await advanceTime(60_000)
  }
  await settled(shop.close())

  return { charges: shop.server.effects.length, ...shop.order, requests: shop.server.requests }
}

const BOTH = [false, true]
const SERVERS = BOTH.flatMap((storesDeclines) =>
  BOTH.flatMap((checksKeyFirst) => BOTH.map((comparesBodies) => ({ storesDeclines, checksKeyFirst, comparesBodies }))),
)
const SETUPS = (['shared', 'local'] as const).flatMap((operationIds) =>
  SERVERS.map((server) => ({ ...server, operationIds })),
)

test.each(casesOfRun(SETUPS))('an order is charged once with %j', { tags: 'full' }, async (setup) => {
  const faults: string[] = []
  const hasThreeSteps = isLong || (setup.operationIds === 'shared' && setup.comparesBodies)

  for (const history of listHistories(hasThreeSteps ? 3 : 2)) {
    // If the server forgets a key that has charged, and its 400 is lost too, even the same key charges again.
    const has400 = history.includes('a 400 after charging')
    const hasLoss = history.includes('a lost response') || history.includes('a lost journal')
    if (has400 && hasLoss && !setup.storesDeclines) continue

    const { charges, parcels, needsLookUp, requests } = await play(history, setup)
    const report = (fault: string) => faults.push(`${fault}: ${history.join(', ')}`)

    if (charges > 1) report('charged twice')
    if (parcels > charges) report('more parcels than charges')
    if (needsLookUp && !has400) report('threw')
    if (history.includes('a lost journal')) continue

    const hasTwoBodies = requests.some((a) => requests.some((b) => a.key === b.key && a.body !== b.body))
    if (hasTwoBodies) report('one key with two bodies')
    if (parcels === 0 && !hasLoss && !has400) report('not shipped')
  }

  expect(faults).toEqual([])
})

test.each<[Mistake, Step[]]>([
  ['does not check its own data', ['a bad card at A', 'a good card at A', 'a lost journal']],
  ['has a journal for each process', ['a bad card at A', 'both processes at once']],
])('an application that %s can charge twice', async (mistake, history) => {
  const forgetsDeclines = { storesDeclines: false, checksKeyFirst: true, comparesBodies: true }

  expect(await play(history, forgetsDeclines, mistake)).toMatchObject({ charges: 2 })
  expect(await play(history, forgetsDeclines)).toMatchObject({ charges: 1 })
})
