/** Runs every benchmark briefly to check that it works and its result is correct. Timings are ignored. */
// @module-tag long
import { execFile } from 'node:child_process'
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { test } from 'vitest'
import { findNginx } from '../../bench/nginx.ts'
import { findBrowser } from '../support/browsers.ts'
import { repositoryRoot } from '../support/bundle.ts'
import { lacksMongo } from '../support/mongodb.ts'
import { nodeArguments } from '../support/node-program.ts'
import { lacksPostgres } from '../support/postgres.ts'

const folder = join(repositoryRoot, 'bench')
const benches = readdirSync(folder)
  .filter((name) => name.endsWith('.bench.ts') && !lacksPostgres(join(folder, name)) && !lacksMongo(join(folder, name)))
  .filter((name) => !/^(handlers|page|scan|waiting)\./.test(name) || findBrowser('chromium'))
  .filter((name) => name !== 'limits.bench.ts' || findNginx())

/** Long enough for a machine that is busy with other tests. */
const timeout = 180_000

test.concurrent.each(benches)('%s finishes with the correct result', { timeout, tags: 'long' }, async (name) => {
  const env = { ...process.env, NODE_ENV: undefined, BENCH_SHORT: '1' }
  // On failure, the error includes the benchmark's stderr.
  await promisify(execFile)(process.execPath, [...nodeArguments, join(folder, name)], { env, timeout: timeout - 5000 })
})
