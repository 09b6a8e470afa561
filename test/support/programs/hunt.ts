/** `./dev hunt --minutes N [file …]`: runs the seeded test files in turn, each time with a new seed. */
import { spawn } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { once } from 'node:events'
import { closeSync, globSync, mkdirSync, openSync, readFileSync, unlinkSync } from 'node:fs'
import { basename, relative } from 'node:path'
import { parseArgs } from 'node:util'
import { hasPostgres, startPostgres } from '../postgres.ts'
import { quote } from '../shell.ts'

const LOG_FOLDER = '.cache/hunt'
const MAX_MINUTES = 7 * 24 * 60
const KILL_AFTER_MS = 3000
const SEEDED_IMPORT = /\/(?:fast-check|replay|liveness\/flows)\.ts'|\bcountHistories\b/

const isFlow = (file: string): boolean => file.includes('steady-flow')

function parseOptions(): { minutes: number; files: string[] } {
  const { values, positionals } = parseArgs({ options: { minutes: { type: 'string' } }, allowPositionals: true })
  const minutes = Number(values.minutes)
  if (!(minutes > 0 && minutes <= MAX_MINUTES))
    throw new Error(`--minutes needs a number above 0 and up to ${MAX_MINUTES}.`)

  const seeded = globSync('test/**/*.test.ts', { exclude: (name) => name.includes('node_modules') })
    .filter((file) => SEEDED_IMPORT.test(readFileSync(file, 'utf8')))
    // The steady flows come last: they take longest, and play the same steps with every seed.
    .toSorted((a, b) => Number(isFlow(a)) - Number(isFlow(b)) || a.localeCompare(b))
  if (positionals.length === 0) return { minutes, files: seeded.filter((file) => !file.startsWith('test/support/')) }

  const files = positionals.map((file) => relative('.', file))
  for (const file of files) if (!seeded.includes(file)) throw new Error(`${file} is not a file with seeded tests.`)
  return { minutes, files }
}

/** Runs vitest until it ends or `signal` stops it, and returns whether it passed. */
async function runVitest(args: string[], env: NodeJS.ProcessEnv, log: string, signal: AbortSignal): Promise<boolean> {
  const output = openSync(log, 'w')
  // In a process group of its own, so that its workers and their children can be stopped with it.
  const child = spawn(process.execPath, ['node_modules/vitest/vitest.mjs', 'run', '--project=node', ...args], {
    env,
    detached: true,
    stdio: ['ignore', output, output],
  })
  closeSync(output)

  const kill = (name: NodeJS.Signals): void => {
    try {
      process.kill(-child.pid!, name)
    } catch {
      // The whole group has already ended.
    }
  }
  const stop = (): void => {
    kill('SIGTERM')
    setTimeout(kill, KILL_AFTER_MS, 'SIGKILL').unref()
  }
  signal.addEventListener('abort', stop)
  await once(child, 'exit')
  signal.removeEventListener('abort', stop)
  kill('SIGKILL')
  return child.exitCode === 0
}

/** Runs one file with a new seed, and prints the result. */
async function huntIn(file: string, signal: AbortSignal): Promise<'ok' | 'FAILED' | 'stopped'> {
  const seed = randomInt(2 ** 30)
  const log = `${LOG_FOLDER}/${basename(file, '.test.ts')}-${seed}.log`
  const filter = /tags: .*'seeded'/.test(readFileSync(file, 'utf8')) ? 'seeded' : '!long'
  const env = {
    ...process.env,
    NO_COLOR: '1',
    BILLONCE_TEST_HUNT: '1',
    BILLONCE_TEST_FULL: '1',
    BILLONCE_TEST_REPLAY: undefined,
    BILLONCE_TEST_SEED: String(seed),
  }

  const startedAtMs = Date.now()
  // The verbose reporter logs each failure at once, so that stopping the run loses none.
  const hasPassed = await runVitest([file, `--tags-filter=${filter}`, '--reporter=verbose'], env, log, signal)
  const output = readFileSync(log, 'utf8')
  const hasFailed = signal.aborted ? /^(?:Replay:| +×) /m.test(output) : !hasPassed
  const result = hasFailed ? 'FAILED' : signal.aborted ? 'stopped' : 'ok'
  console.log(`${result.padEnd(8)}${file} (seed ${seed}, ${Math.round((Date.now() - startedAtMs) / 1000)} s)`)

  if (hasFailed) {
    // An unhandled rejection, for example, belongs to no single history.
    const wholeFile = `Replay: BILLONCE_TEST_HUNT=1 BILLONCE_TEST_FULL=1 BILLONCE_TEST_SEED=${seed} npx vitest run ${quote(file)} --tags-filter=${quote(filter)}`
    console.log([`Log: ${log}`, ...new Set(output.match(/^Replay: .*/gm) ?? [wholeFile])].join('\n'))
  } else unlinkSync(log)
  return result
}

let options: ReturnType<typeof parseOptions>
try {
  options = parseOptions()
} catch (error) {
  console.error(`hunt: ${(error as Error).message}\nUsage: ./dev hunt --minutes N [file …]`)
  process.exit(2)
}
const { minutes, files } = options

const ending = new AbortController()
for (const name of ['SIGINT', 'SIGTERM', 'SIGHUP']) process.on(name, () => ending.abort('interrupted'))
mkdirSync(LOG_FOLDER, { recursive: true })

// All runs use this server, because a run that is stopped would leave the data of its own behind.
const postgres = hasPostgres() ? await startPostgres(['jit=off']) : undefined
if (postgres) process.env['BILLONCE_TEST_POSTGRES'] = postgres.url
setTimeout(() => ending.abort(), minutes * 60_000).unref()

const counts = { ok: 0, FAILED: 0, stopped: 0 }
try {
  for (let turn = 0; !ending.signal.aborted; turn += 1)
    counts[await huntIn(files[turn % files.length]!, ending.signal)] += 1
} finally {
  await postgres?.stop()
}

const unfinished = files.slice(counts.ok + counts.FAILED)
if (unfinished.length > 0) console.log(`Never finished: ${unfinished.join(' ')}`)
console.log(`Runs: ${counts.ok} passed, ${counts.FAILED} failed.`)
if (counts.FAILED > 0) process.exitCode = 1
else if (ending.signal.reason === 'interrupted') process.exitCode = 130
