/**
 * Runs `./dev demo` as a process, and checks its output, its exit code, and that it leaves no files or processes behind.
 */
import { spawn, type ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { afterEach, beforeEach, expect, test } from 'vitest'
import { nodeArguments } from '../../support/node-program.ts'
import { blocksOf, textOf } from '../markdown.ts'

const DEMO = fileURLToPath(new URL('../../../examples/demo/demo.ts', import.meta.url))
/** The demo starts about thirty processes, which is slow on a busy machine. */
const SLOW = { timeout: 180_000 }
const TIMES = ['never', 'once', 'twice']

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
  rmSync(folder, { recursive: true, force: true, maxRetries: 3 })
})

test('counts the charges that the README shows, and cleans up', SLOW, async () => {
  const { code, stdout, stderr } = await runDemo(['--json'])
  expect(code, stderr).toBe(0)
  const results = JSON.parse(stdout) as { situation: string; program: string; charges: number; says: string }[]
  expect(results.slice(0, 3).map(({ program }) => program)).toStrictEqual(['automatic key', 'fixed key', 'billonce'])
  const table: Record<string, string[]> = {}
  for (const { situation, charges, says } of results) (table[situation] ??= []).push(`${charges} ${says}`)
  expect(table).toStrictEqual({
    'the response is lost': ['1 paid', '1 paid', '1 paid'],
    'killed, started again': ['2 paid', '1 paid', '1 paid'],
    'killed, started next day': ['2 paid', '2 paid', '1 paid'],
    'two devices at once': ['2 paid', '1 paid', '1 paid'],
    'error 500 after charging': ['2 paid', '1 unknown', '1 paid'],
    'error 500, not charged': ['1 paid', '0 unknown', '1 paid'],
    'refund, again the next day': ['2 paid', '2 paid', '1 paid'],
    'Checkout, paid in two tabs': ['2 paid', '1 paid', '1 paid'],
    'subscribed in two tabs': ['2 paid', '1 paid', '1 paid'],
  })
  const rows = blocksOf(textOf('README.md'), 'text')[0]?.code.split('\n').slice(1) ?? []
  const inReadme = rows.map((row) => {
    const [situation, ...cells] = row.split(/ +[✓✗] /)
    return [
      situation,
      cells.map((cell) => cell.replace(/\w+(?=,)/, (word) => String(TIMES.indexOf(word))).replace(',', '')),
    ]
  })
  expect(Object.fromEntries(inReadme)).toStrictEqual(table)
  expectNothingLeft()
})

test(
  'prints a table for 80 columns, and exits with 1 if billonce charges twice',
  { ...SLOW, tags: 'long' },
  async () => {
    const { code, stdout, stderr } = await runDemo(
      [],
      `if (process.env.PROGRAM === 'billonce') process.env.PROGRAM = 'automatic key'`,
    )
    expect(code).toBe(1)
    expect(stdout).toMatch(/^ {2}killed, started again +✗ twice, paid +✓ once, paid +✗ twice, paid$/m)
    expect(Math.max(...stdout.split('\n').map((line) => line.length))).toBeLessThanOrEqual(80)
    expect(stderr).toContain('billonce did not charge exactly once')
  },
)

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
