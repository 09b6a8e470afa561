/** Measures what a process uses: its heap, and the queries of a pool. */
import { setTimeout as sleep } from 'node:timers/promises'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import type pg from 'pg'

setFlagsFromString('--expose-gc')
const collectGarbage = runInNewContext('gc') as () => void

export async function measureHeapMb(): Promise<number> {
  // Finalizers run in a later task than the collection, and free more.
  for (let round = 0; round < 3; round += 1) {
    await sleep(50)
    collectGarbage()
  }
  return process.memoryUsage().heapUsed / 1e6
}

/** Call it before the pool's first query. The returned function gives the count so far. */
export function countQueries(pool: pg.Pool): () => number {
  let queries = 0
  pool.on('connect', (client) => {
    const query = client.query.bind(client) as (...args: unknown[]) => unknown
    Object.assign(client, { query: (...args: unknown[]) => ((queries += 1), query(...args)) })
  })
  return () => queries
}
