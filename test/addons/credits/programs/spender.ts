/** Works through the same jobs as every other spender, and prints each job for which it got permission. */
import { writeSync } from 'node:fs'
import { JournalUnavailableError } from 'billonce'
import { createCredits } from 'billonce/credits'
import pg from 'pg'

const [connectionString, schema, jobs] = process.argv.slice(2)
const pool = new pg.Pool({ connectionString })
const credits = createCredits({ pool, schema, onError: () => {} })

async function spend(account: string, nr: number): Promise<void> {
  const operationId = `job-${nr}`
  const print = (): number => writeSync(1, `${account} ${operationId}\n`)
  if (nr % 2 === 0) {
    const result = await credits.consume(account, 3, { operationId })
    if (result.status === 'consumed' && !result.isRepeat) print()
    return
  }
  await using hold = await credits.hold(account, 5, { operationId, timeoutMs: 1000 })
  if (hold.status !== 'held') return
  const end = await hold.settle(3)
  if (end.status === 'settled' && !end.isRepeat) print()
}

const lanes = ['rich', 'poor'].flatMap((account) =>
  [0, 1, 2].map(async (lane) => {
    for (let nr = lane; nr < Number(jobs); nr += 3) {
      await spend(account, nr).catch((error: unknown) => {
        if (!(error instanceof JournalUnavailableError)) throw error
      })
    }
  }),
)
await Promise.all(lanes)
await pool.end()
