/**
 * Runs `./dev demo` as a process, and checks its output, its exit code, and that it leaves no files or processes behind.
 */
// @module-tag full
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterEach, beforeEach, expect, test } from 'vitest'
import { situations } from '../../../examples/demo/client/run.ts'
import { judgeClient } from '../../../examples/demo/tables.ts'
import { removeTree } from '../../support/files.ts'
import { nodeArguments } from '../../support/node-program.ts'
import { blocksOf, textOf } from '../markdown.ts'

const DEMO = fileURLToPath(new URL('../../../examples/demo/demo.ts', import.meta.url))
/** The demo starts about eighty processes, which is slow on a busy machine. */
const SLOW = { timeout: 300_000 }
const TIMES = ['never', 'once', 'twice']

interface Result {
  readonly table: string
  readonly situation: string
  readonly program: string
  readonly charges: number
  readonly says: string
  readonly requests?: number
  readonly usage?: number
  readonly credits?: number
  readonly shipped?: boolean
  readonly alerted?: boolean
}

let folder: string
/** The demo's temporary directory. */
let temporary: string
/** Every process of the demo writes its id here when it starts. */
let pidFile: string
let demo: ChildProcess | undefined

beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), 'billonce-demo-test-'))
  temporary = join(folder, 'tmp')
  mkdirSync(temporary)
  pidFile = join(folder, 'pids')
  writeFileSync(pidFile, '')
})

afterEach(() => {
  demo?.kill('SIGKILL')
  removeTree(folder)
})

test('counts the effects that the README and the comparison show, and cleans up', SLOW, async () => {
  const { code, stdout, stderr } = await runDemo(['--json'])
  expect({ code, stderr }).toStrictEqual({ code: 0, stderr: '' })
  const results = JSON.parse(stdout) as Result[]
  expect(results.slice(0, 3).map(({ program }) => program)).toStrictEqual(['automatic key', 'fixed key', 'billonce'])
  const toTable = (name: string, format: (result: Result) => string): Record<string, string[]> => {
    const table: Record<string, string[]> = {}
    for (const result of results) if (result.table === name) (table[result.situation] ??= []).push(format(result))
    return table
  }

  const client = toTable('client', ({ charges, usage, credits, says, shipped, alerted }) => {
    expect(usage).toStrictEqual(charges)
    expect(credits).toStrictEqual(charges)
    expect(says).toStrictEqual(shipped ? 'paid' : 'unknown')
    if (alerted) return `${TIMES[charges]}, alert`
    return charges > 0 && !shipped ? 'not shipped' : `${TIMES[charges]}`
  })
  expect(client).toStrictEqual({
    'a lost response': ['once', 'once', 'once'],
    'a 503 after billing': ['once', 'once', 'once'],
    'a 409, still in progress': ['once', 'once', 'once'],
    'two devices': ['twice', 'once', 'once'],
    'killed, the job reruns': ['twice', 'once', 'once'],
    'killed in an outage, no rerun': ['never', 'never', 'once'],
    'killed, charged late, no rerun': ['not shipped', 'not shipped', 'once'],
    'killed, rerun after key expiry': ['twice', 'twice', 'once, alert'],
  })
  // Where every program passes, the fault has to have hit all three calls, or the row would prove nothing.
  for (const { situation, requests } of results)
    if (/lost response|503|409/.test(situation)) expect(requests, situation).toBeGreaterThanOrEqual(6)
  const stripe = toTable('stripe', ({ charges, says }) => `${TIMES[charges]}, ${says}`)
  expect(stripe).toStrictEqual({
    'the response is lost': ['once, paid', 'once, paid', 'once, paid'],
    'killed, started again': ['twice, paid', 'once, paid', 'once, paid'],
    'killed, started next day': ['twice, paid', 'twice, paid', 'once, paid'],
    'two devices at once': ['twice, paid', 'once, paid', 'once, paid'],
    'error 500 after charging': ['twice, paid', 'once, unknown', 'once, paid'],
    'error 500, not charged': ['once, paid', 'never, unknown', 'once, paid'],
    'refund, again the next day': ['twice, paid', 'twice, paid', 'once, paid'],
    'Checkout, paid in two tabs': ['twice, paid', 'once, paid', 'once, paid'],
    'subscribed in two tabs': ['twice, paid', 'once, paid', 'once, paid'],
  })
  expect(readTables('README.md')).toStrictEqual([client])
  expectNothingLeft()
})

test(
  'prints tables for 80 columns, and exits with 1 if billonce charges twice',
  { ...SLOW, tags: 'long' },
  async () => {
    const { code, stdout, stderr } = await runDemo(
      [],
      `if (process.env.PROGRAM === 'billonce') process.env.PROGRAM = process.env.TASK ? 'automatic key' : 'random key'`,
    )

    expect(code).toBe(1)
    expect(stdout).toMatch(/^ {2}two devices +✗ twice +✓ once +✗ twice$/m)
    expect(stdout).toMatch(/^ {2}killed, charged late, no rerun( +✗ not shipped){3}$/m)
    expect(stdout).toMatch(/^ {2}killed, started next day( +✗ twice, paid){3}$/m)
    expect(Math.max(...stdout.split('\n').map((line) => line.length))).toBeLessThanOrEqual(80)
    expect(stderr).toContain('billonce did not charge exactly once')
  },
)

test.each([
  ['two devices', {}, '✓ once'],
  ['two devices', { usage: 2 }, '✗ 1, 2 and 1'],
  ['two devices', { credits: 0 }, '✗ 1, 1 and 0'],
  ['two devices', { charges: 2, usage: 2, credits: 2 }, '✗ twice'],
  ['killed, the job reruns', { shipped: false, alerted: true }, '✗ not shipped'],
  ['killed, rerun after key expiry', { shipped: false }, '✗ not shipped'],
  ['killed, rerun after key expiry', { shipped: false, alerted: true }, '! once, alert'],
])('%s: marks %j as %s', (name, changes, cell) => {
  const result = { charges: 1, usage: 1, credits: 1, shipped: true, alerted: false, ...changes }
  const { mark, text } = judgeClient(result, situations.find((one) => one.name === name) ?? expect.fail(name))
  expect(`${mark} ${text}`).toBe(cell)
})

test.each([
  [['--speed', '9'], "Unknown option '--speed'"],
  [['now'], "Unexpected argument 'now'"],
])('%j is rejected with a message, and nothing is started', async (args, message) => {
  const { code, stdout, stderr } = await runDemo(args)
  expect(code).toBe(2)
  expect(stdout).toBe('')
  expect(stderr).toContain(`demo: ${message}`)
  expect(pids()).toHaveLength(1)
})

test('exits with 1 and shows the output of a program that fails', { ...SLOW, tags: 'long' }, async () => {
  const { code, stdout, stderr } = await runDemo(
    ['--json'],
    `if (process.env.PROGRAM === 'fixed key') { console.error('no such luck'); process.exit(3) }`,
  )

  expect(code).toBe(1)
  expect(stdout).toBe('')
  expect(stderr).toContain('no such luck')
  expect(stderr).toContain('The program "fixed key" failed')
  expectNothingLeft()
})

test.each([
  ['SIGINT', 130],
  ['SIGTERM', 143],
] as const)('leaves no process or file behind after %s', { ...SLOW, tags: 'long' }, async (signal, exitCode) => {
  const running = startDemo(['--json'])
  await expect.poll(() => pids().length, { timeout: 30_000 }).toBeGreaterThan(3)
  running.process.kill(signal)
  const { code, stdout, stderr } = await running.ended
  expect(code).toBe(exitCode)
  expect(stdout + stderr).toBe('')
  expectNothingLeft()
})

test('leaves no process behind after SIGKILL', { ...SLOW, tags: 'long' }, async () => {
  const running = startDemo(['--json'])
  await expect.poll(() => pids().length, { timeout: 30_000 }).toBeGreaterThan(3)
  running.process.kill('SIGKILL')
  await running.ended
  await expect.poll(() => pids().filter(isAlive), { timeout: 10_000 }).toStrictEqual([])
})

/** Returns the cells of each table in a document by row, without their marks. */
function readTables(path: string): Record<string, string[]>[] {
  return blocksOf(textOf(path), 'text').map(({ code }) => {
    const rows = code.split('\n').slice(1)
    return Object.fromEntries(rows.map((row) => row.split(/ +[✓✗!] /)).map(([name = '', ...cells]) => [name, cells]))
  })
}

/** @param preloaded code that every process of the demo runs first */
function startDemo(args: readonly string[], preloaded = ''): RunningDemo {
  const preload = join(folder, 'preload.cjs')
  writeFileSync(
    preload,
    `require('node:fs').appendFileSync(${JSON.stringify(pidFile)}, process.pid + '\\n')\n${preloaded}\n`,
  )
  const started = spawn(process.execPath, [...nodeArguments, DEMO, ...args], {
    stdio: ['ignore', 'pipe', 'pipe'],
    // Do not inherit variables such as FORCE_COLOR.
    env: {
      PATH: process.env['PATH'],
      NODE_COMPILE_CACHE: process.env['NODE_COMPILE_CACHE'],
      TMPDIR: temporary,
      NODE_OPTIONS: `--require ${JSON.stringify(preload)}`,
    },
  })
  demo = started
  let stdout = ''
  let stderr = ''
  started.stdout.setEncoding('utf8').on('data', (part: string) => (stdout += part))
  started.stderr.setEncoding('utf8').on('data', (part: string) => (stderr += part))
  return {
    process: started,
    ended: once(started, 'close').then(([code]) => ({ code: code as number | null, stdout, stderr })),
  }
}

interface RunningDemo {
  readonly process: ChildProcess
  readonly ended: Promise<{ code: number | null; stdout: string; stderr: string }>
}

function runDemo(args: readonly string[], preloaded?: string): RunningDemo['ended'] {
  return startDemo(args, preloaded).ended
}

function expectNothingLeft(): void {
  expect(readdirSync(temporary)).toStrictEqual([])
  expect(pids().filter(isAlive)).toStrictEqual([])
}

/** The IDs of the demo's process and of all that it has started. */
function pids(): readonly number[] {
  return readFileSync(pidFile, 'utf8').split('\n').filter(Boolean).map(Number)
}

function isAlive(pid: number): boolean {
  try {
    process.kill(pid, 0)
    return true
  } catch {
    return false
  }
}
