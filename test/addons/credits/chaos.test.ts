/** Several processes spend from the same accounts while they are killed and their commits lose responses. */
// @module-tag full
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { expect, onTestFinished, test } from 'vitest'
import { checksCoverage, SEED, shareOf } from '../../support/length.ts'
import { printReplayOnFailure } from '../../support/replay.ts'
import { bundleProgram } from '../../support/node-program.ts'
import { newDatabase, startProxy } from '../../support/postgres.ts'
import { seeded } from '../../support/seeded.ts'
import { readHistory, useLedgers, WRITE } from './set-up.ts'

const { setUp, getServer } = useLedgers(newDatabase)
const JOBS = shareOf(400)
const KILLS_EACH = Math.max(2, shareOf(10))

test('nothing is overspent, taken twice or stranded', { timeout: 300_000 }, async () => {
  printReplayOnFailure(SEED)
  const { credits, schema } = setUp()
  const granted = { rich: JOBS * 10, poor: JOBS }
  for (const [account, amount] of Object.entries(granted)) await credits.grant(account, amount, { operationId: 'pack' })
  const program = await bundleProgram(join(import.meta.dirname, 'programs/spender.ts'))
  const proxy = await startProxy(getServer())
  onTestFinished(() => proxy.stop())
  const random = seeded(SEED)
  const permitted: string[] = []

  /** @returns the exit code, or `null` if the process was killed */
  const runSpender = async (url: string, killAfter = Infinity): Promise<unknown> => {
    const child = spawn(process.execPath, [program, url, schema, String(JOBS)], {
      stdio: ['ignore', 'pipe', 'inherit'],
    })
    onTestFinished(() => void child.kill('SIGKILL'))
    let lines = 0
    createInterface(child.stdout).on('line', (line) => {
      permitted.push(line)
      if (random() < 0.3) proxy.cutAfter(WRITE)
      if (++lines >= killAfter) child.kill('SIGKILL')
    })
    return (await once(child, 'close'))[0]
  }
  const runWorker = async (): Promise<unknown[]> => {
    const codes = []
    for (let kill = 0; kill < KILLS_EACH; kill += 1) codes.push(await runSpender(proxy.url, 2 + random() * 10))
    return [...codes, await runSpender(proxy.url)]
  }
  const codes = (await Promise.all([runWorker(), runWorker(), runWorker()])).flat()
  expect(new Set(codes)).toEqual(new Set([null, 0]))
  if (checksCoverage) expect(proxy.cuts).toBeGreaterThan(5)

  for (const account of Object.keys(granted))
    await expect.poll(() => credits.balance(account), { timeout: 10_000 }).toMatchObject({ held: 0 })
  expect(await runSpender(getServer().url)).toBe(0)

  expect(new Set(permitted).size).toBe(permitted.length)
  for (const [account, amount] of Object.entries(granted)) {
    const entries = await readHistory(credits, account)
    const paid = entries.filter(({ kind }) => kind === 'consume' || kind === 'settle').map((entry) => entry.operationId)
    expect(new Set(paid).size).toBe(paid.length)
    expect(paid).toEqual(expect.arrayContaining(permitted.flatMap((line) => line.split(`${account} `).slice(1))))
    expect(await credits.balance(account)).toMatchObject({ available: amount - 3 * paid.length, held: 0 })
    // Only a late settlement may overdraw: the work was done, although its hold had given the credits back.
    const overdrawn = entries.filter((entry) => entry.balance < 0 && entry.amount < 0 && entry.kind !== 'settle')
    expect(overdrawn).toEqual([])
    expect(paid.length).toBeGreaterThanOrEqual(Math.min(JOBS, Math.floor(amount / 3)))
  }
})
