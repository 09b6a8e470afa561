/** Runs bursts and bulk commands with a heap of 256 MB, and compares their CPU time at two sizes. */
import { median, progress, ratios, report } from './report.ts'
import { LoadRunner } from './run-load.ts'
import type { Load } from './run-load.ts'
import { roundsOr, sized } from './size.ts'

const HEAP_MB = 256
const MANY_WRITES = { count: sized(1000, 2), bodyBytes: 100 }
/** Ten times as many do not fit into the heap. */
const LARGE_WRITES = { count: sized(30, 2), bodyBytes: 900_000 }
/** The clients of ten times as many do not fit into the heap. */
const MANY_SCOPES = sized(2000, 2)

const BULK_STEPS: readonly Pick<Load, 'step' | 'given'>[] = [
  { step: 'burst' },
  { step: 'deliverAll' },
  { step: 'retryAll', given: 'rejected' },
  { step: 'list', given: 'rejected' },
  { step: 'export', given: 'rejected' },
  { step: 'alerts', given: 'rejected' },
  { step: 'acknowledge keys', given: 'rejected' },
  { step: 'acknowledge --all', given: 'rejected' },
  { step: 'evidence', given: 'unknown' },
  { step: 'reconcile', given: 'unknown' },
  { step: 'look-ups of resume()', given: 'unknown' },
  { step: 'prune', given: 'succeeded' },
]

const runner = new LoadRunner(HEAP_MB)

async function compareSizes(load: Load): Promise<[string, ...number[]]> {
  const small: number[] = []
  const large: number[] = []
  for (let round = 0; round < roundsOr(1); round += 1) {
    progress(`${load.step}, round ${round + 1}`)
    small.push(await runner.run(load))
    large.push(await runner.run({ ...load, count: 10 * load.count }))
  }
  return [load.step, median(small), median(large), median(ratios(large, small))]
}

try {
  const head = ['', 'CPU, ms', 'at ten times the size', 'ratio']
  const tables = []

  for (const size of [MANY_WRITES, LARGE_WRITES]) {
    const rows = []
    for (const step of BULK_STEPS) rows.push(await compareSizes({ ...step, ...size }))
    tables.push({ title: `${size.count} writes of ${size.bodyBytes} bytes`, head, rows })
  }

  const rows = []
  for (const step of ['resume, a scope for each write', 'tenants.resume(), a scope for each write'] as const)
    rows.push(await compareSizes({ step, given: 'pending in many scopes', count: MANY_SCOPES, bodyBytes: 100 }))
  tables.push({ title: `${MANY_SCOPES} scopes`, head, rows })

  const file = await compareSizes({ step: 'file in the parameters', count: 2_000_000, bodyBytes: 0 })
  tables.push({ title: 'A Buffer of 2 MB, and 100,000 rows', head, rows: [file] })

  progress()
  report({ name: 'loads', tables })
} finally {
  runner.close()
}
