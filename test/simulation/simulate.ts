/**
 * `./dev simulate --seed N` with `--operations M`, `--seeds M` or `--minutes M`: runs one scenario per seed, starting at N.
 * The first one that violates an invariant is shrunk and printed. Ends with a count of the faults and states that occurred.
 * With `--liveness`, it runs the histories of liveness/ instead, which check that the journal drains. Every tenth seed also
 * gets a history of collect/, for `billonce/invoices`. With `--invoices`, it runs only those.
 *
 * One seed in 160 also gets a history with a search by operation ID. `--search any` runs only those. To play the same
 * histories with one kind of search, pass its name, such as `right` or `stalls`, or `none`.
 *
 * `--compare <commit> --seeds M` checks no invariant, but compares that commit's requests with the working tree's.
 */
import { parseArgs } from 'node:util'
import { generatePlan as generateCollectPlan, SEARCHES } from './collect/plan.ts'
import { generateSearchPlan } from './collect/search-plan.ts'
import { compareWith } from './compare/compare.ts'
import { generatePlan as generateLivenessPlan } from './liveness/plan.ts'
import { explain, runCollectPlan, runLivenessPlan, runPlan } from './run-plan.ts'
import { generatePlan } from './plan.ts'
import { Coverage } from './coverage.ts'

const { values } = parseArgs({
  options: {
    seed: { type: 'string', default: '1' },
    operations: { type: 'string' },
    minutes: { type: 'string' },
    liveness: { type: 'boolean', default: false },
    invoices: { type: 'boolean', default: false },
    search: { type: 'string' },
    /** Continues after a failure, and lists the failing seeds by invariant. */
    'keep-going': { type: 'boolean', default: false },
    compare: { type: 'string' },
    seeds: { type: 'string' },
  },
})

if (values.compare !== undefined) {
  const isIdentical = await compareWith(values.compare, Number(values.seed), Number(values.seeds ?? 1))
  process.exit(isIdentical ? 0 : 1)
}

const search = ([...SEARCHES, 'none'] as const).find((name) => name === values.search)
if (!search && values.search !== undefined && values.search !== 'any')
  throw new Error(`--search must be one of any, none, ${SEARCHES.join(', ')}.`)

const minutes = Number(values.minutes ?? Infinity)
const wanted = Number(values.operations ?? (values.minutes || values.seeds ? Infinity : 10_000))
const endSeed = Number(values.seed) + Number(values.seeds ?? Infinity)
const tally = new Coverage()
const failed = new Map<string, number[]>()
const began = performance.now()
const seconds = (): number => (performance.now() - began) / 1000
let operations = 0
let invoices = 0
const searches = { histories: 0, withPerson: 0, withUnknown: 0 }
let seed = Number(values.seed)

interface SeedResult {
  readonly broken: readonly string[]
  readonly shrink: (text: string) => Promise<string>
}

async function runInvoices(): Promise<SeedResult> {
  const plan = generateCollectPlan(seed)
  const { broken } = await runCollectPlan(plan)
  invoices += plan.setting.cards.length
  return { broken, shrink: (text) => explain(runCollectPlan, plan, text) }
}

async function runSearch(): Promise<SeedResult> {
  const plan = generateSearchPlan(seed, search)
  const { world, broken } = await runCollectPlan(plan)
  searches.histories += 1
  searches.withPerson += Number(world.hasNeededPerson)
  searches.withUnknown += Number(world.happened.includes('alert unknown'))
  if (values.search) operations += world.writes.all.length

  const replay = `Replay: ./dev simulate --search ${search ?? 'any'} --seed ${plan.seed} --seeds 1`
  return { broken, shrink: async (text) => `${await explain(runCollectPlan, plan, text)}\n${replay}` }
}

/** Runs the scenario of one seed. */
async function runSeed(): Promise<SeedResult> {
  if (values.search) return await runSearch()
  if (values.invoices) {
    const result = await runInvoices()
    operations = invoices
    return result
  }
  if (values.liveness) {
    const plan = generateLivenessPlan(seed)
    const { world, broken } = await runLivenessPlan(plan)
    operations += world.writes.size
    return { broken, shrink: (text) => explain(runLivenessPlan, plan, text) }
  }
  const plan = generatePlan(seed)
  const { world, broken } = await runPlan(plan)
  tally.add(world)
  operations += plan.setting.kinds.length
  if (broken.length === 0 && seed % 10 === 0) return await runInvoices()
  if (broken.length === 0 && seed % 160 === 5) return await runSearch()
  return { broken, shrink: (text) => explain(runPlan, plan, text) }
}

for (; operations < wanted && seed < endSeed && seconds() < minutes * 60; seed += 1) {
  const { broken, shrink } = await runSeed()
  for (const rule of new Set(broken.map((text) => text.slice(0, text.indexOf(':')))))
    failed.set(rule, [...(failed.get(rule) ?? []), seed])
  if (broken[0] !== undefined && !values['keep-going']) {
    console.log(await shrink(broken[0]))
    break
  }
}

const hasTally = !values.liveness && !values.invoices && !values.search
if (hasTally) console.log(`${tally.toString()}\n\n${invoices} collected invoices, and`)
console.log(`${operations} operations, ${Math.round(operations / seconds())} a second, up to seed ${seed - 1}`)
if (searches.histories > 0)
  console.log(
    `${searches.withPerson} of ${searches.histories} histories of the search needed a person, and support saw \`unknown\` in ${searches.withUnknown}`,
  )
for (const [rule, seeds] of failed)
  console.log(`${rule}: ${seeds.length}, such as seed ${seeds.slice(0, 8).join(', ')}`)
// Rare cases need a few thousand scenarios to occur.
const missing = operations >= 10_000 && hasTally ? tally.missing : []
if (missing.length > 0) console.log(`Never came up: ${missing.join(', ')}`)
process.exitCode = failed.size > 0 || missing.length > 0 ? 1 : 0
