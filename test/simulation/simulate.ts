/**
 * `./dev simulate --seed N --operations M` or `--minutes M`: runs one scenario per seed, starting at N. The first one
 * that violates an invariant is shrunk and printed. Ends with a count of the faults and states that occurred. With
 * `--liveness`, it runs the histories of liveness/ instead, which check that the journal drains. Every tenth seed also
 * gets a history of collect/, for `billonce/invoices`. With `--invoices`, it runs only those.
 *
 * `--compare <commit> --seeds M` checks no invariant, but compares that commit's requests with the working tree's.
 */
import { parseArgs } from 'node:util'
import { generatePlan as generateCollectPlan } from './collect/plan.ts'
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
    /** Continues after a failure, and lists the failing seeds by invariant. */
    'keep-going': { type: 'boolean', default: false },
    compare: { type: 'string' },
    seeds: { type: 'string', default: '1' },
  },
})

if (values.compare !== undefined) {
  const isIdentical = await compareWith(values.compare, Number(values.seed), Number(values.seeds))
  process.exit(isIdentical ? 0 : 1)
}

const minutes = Number(values.minutes ?? Infinity)
const wanted = Number(values.operations ?? (values.minutes ? Infinity : 10_000))
const tally = new Coverage()
const failed = new Map<string, number[]>()
const began = performance.now()
const seconds = (): number => (performance.now() - began) / 1000
let operations = 0
let invoices = 0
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

/** Runs the scenario of one seed. */
async function runSeed(): Promise<SeedResult> {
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
  return { broken, shrink: (text) => explain(runPlan, plan, text) }
}

for (; operations < wanted && seconds() < minutes * 60; seed += 1) {
  const { broken, shrink } = await runSeed()
  for (const rule of new Set(broken.map((text) => text.slice(0, text.indexOf(':')))))
    failed.set(rule, [...(failed.get(rule) ?? []), seed])
  if (broken[0] !== undefined && !values['keep-going']) {
    console.log(await shrink(broken[0]))
    break
  }
}

const hasTally = !values.liveness && !values.invoices
if (hasTally) console.log(`${tally.toString()}\n\n${invoices} collected invoices, and`)
console.log(`${operations} operations, ${Math.round(operations / seconds())} a second, up to seed ${seed - 1}`)
for (const [rule, seeds] of failed)
  console.log(`${rule}: ${seeds.length}, such as seed ${seeds.slice(0, 8).join(', ')}`)
// Rare cases need a few thousand scenarios to occur.
const missing = operations >= 10_000 && hasTally ? tally.missing : []
if (missing.length > 0) console.log(`Never came up: ${missing.join(', ')}`)
process.exitCode = failed.size > 0 || missing.length > 0 ? 1 : 0
