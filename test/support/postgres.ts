/**
 * Real PostgreSQL for tests: a database on the shared server, or a dedicated server that can be crashed and restarted.
 * If BILLONCE_TEST_POSTGRES names a server (postgres://…), both are a database on that server. Also provides PgBouncer
 * and a proxy that cuts connections. Run directly, it prints what is missing to start a server, for ./dev.
 */
import { spawn, spawnSync } from 'node:child_process'
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, chownSync, existsSync, mkdtempSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { connect, createServer } from 'node:net'
import type { AddressInfo, Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { delimiter, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Client } from 'pg'
import { removeTree } from './files.ts'
import { findFreePort } from './free-port.ts'

/** The URL of an external server, if any. */
const ELSEWHERE = process.env['BILLONCE_TEST_POSTGRES']

export interface PostgresServer {
  readonly url: string
  readonly port: number
  /** Stops the server abruptly, like a power cut. Not available for an external server. */
  crash(): Promise<void>
  start(): Promise<void>
  /** Removes it with all its data. */
  stop(): Promise<void>
}

/** Whether the tests start the server themselves, and so may stop it. */
export const isOurServer: boolean = ELSEWHERE === undefined || ELSEWHERE === ''

export const missingMessage =
  'PostgreSQL is not installed. Install it (Debian: apt-get install postgresql), or point to a test server with BILLONCE_TEST_POSTGRES=postgres://user:password@host:port/database.'

/** The folder with the server's binaries. Debian keeps them out of PATH; the newest version wins. */
export function findServer(): string | undefined {
  const chosen = process.env['BILLONCE_TEST_POSTGRES_BIN']
  const debian = '/usr/lib/postgresql'
  const versions = existsSync(debian) ? readdirSync(debian).toSorted((one, other) => Number(other) - Number(one)) : []
  const folders = chosen
    ? [chosen]
    : [...versions.map((version) => join(debian, version, 'bin')), ...(process.env['PATH'] ?? '').split(delimiter)]
  return folders.find((folder) => existsSync(join(folder, 'initdb')) && existsSync(join(folder, 'postgres')))
}

export function hasPostgres(): boolean {
  return !isOurServer || findServer() !== undefined
}

/** Whether a test file or benchmark needs PostgreSQL and this machine has none. */
export function lacksPostgres(path: string): boolean {
  return !hasPostgres() && /\b(?:newDatabase|startPostgres)\b/.test(readFileSync(path, 'utf8'))
}

/** The path of PgBouncer, if it is installed. */
export function findBouncer(): string | undefined {
  const folders = ['/usr/sbin', ...(process.env['PATH'] ?? '').split(delimiter)]
  return folders.map((folder) => join(folder, 'pgbouncer')).find((path) => existsSync(path))
}

/** PostgreSQL does not run as root, so root runs it as the user that its package created. */
function asUser(): { readonly prefix: readonly string[]; readonly uid?: number } {
  if (process.getuid?.() !== 0) return { prefix: [] }
  const id = spawnSync('id', ['-u', 'postgres'], { encoding: 'utf8' })
  if (id.status !== 0) throw new Error('Root may not run PostgreSQL, and there is no user postgres.')
  return { prefix: ['setpriv', '--reuid=postgres', '--regid=postgres', '--clear-groups'], uid: Number(id.stdout) }
}

/** Runs a command until stdin closes, which also happens however this process dies. */
export const KEEPER = `signal=$1; shift; exec 3<&0; "$@" </dev/null 3<&- & pid=$!; (cat <&3 >/dev/null; kill -$signal $pid 2>/dev/null) & wait $pid`

function keep(signal: 'QUIT' | 'TERM', command: readonly string[], cwd: string): ChildProcess {
  const { prefix } = asUser()
  const [program = '', ...args] = [...prefix, 'sh', '-c', KEEPER, 'keeper', signal, ...command]
  return spawn(program, args, { cwd, stdio: ['pipe', 'ignore', 'ignore'] })
}

/** Creates an empty database on the shared server. */
export async function newDatabase(): Promise<PostgresServer> {
  const shared = process.env['BILLONCE_TEST_SHARED_POSTGRES']
  return await (shared === undefined ? startPostgres() : databaseElsewhere(shared))
}

/** Starts a dedicated server, for a test that stops it, changes its settings or reads `pg_stat_activity`. */
export async function startPostgres(
  settings: readonly string[] = [],
  parentFolder: string = tmpdir(),
): Promise<PostgresServer> {
  if (ELSEWHERE !== undefined && ELSEWHERE !== '') return await databaseElsewhere(ELSEWHERE)
  const bin = findServer()
  if (bin === undefined) throw new Error(missingMessage)
  const folder = temporaryFolder('billonce-postgres-', parentFolder)
  const data = join(folder, 'data')
  const { prefix } = asUser()
  const [program = '', ...args] = [
    ...prefix,
    join(bin, 'initdb'),
    '-D',
    data,
    ...'-U postgres -A trust -E UTF8 --locale=C --no-sync'.split(' '),
  ]
  const made = spawnSync(program, args, { cwd: folder, encoding: 'utf8' })
  if (made.status !== 0) throw new Error(`initdb: ${made.stderr}`)
  const port = await findFreePort()
  const url = `postgres://postgres@127.0.0.1:${port}/postgres`
  const log = join(folder, 'log')
  const command = [
    join(bin, 'postgres'),
    ...`-D ${data} -p ${port} -k ${folder} -h 127.0.0.1`.split(' '),
    ...settings
      .concat('log_destination=stderr', 'logging_collector=on', `log_directory=${folder}`, 'log_filename=log')
      .flatMap((setting) => ['-c', setting]),
  ]
  let server: ChildProcess | undefined
  const start = async (): Promise<void> => {
    server = keep('QUIT', command, folder)
    await answering(url, () => (existsSync(log) ? readFileSync(log, 'utf8') : ''))
  }
  const crash = async (): Promise<void> => {
    const running = server
    if (running === undefined || running.exitCode !== null || running.signalCode !== null) return
    const ended = once(running, 'exit')
    // SIGQUIT to the server: an immediate shutdown, recovered from the log at the next start.
    running.stdin?.end()
    await ended
  }
  await start()
  return {
    url,
    port,
    start,
    crash,
    async stop() {
      await crash()
      removeTree(folder)
    },
  }
}

/** Creates a separate database on an external server. */
async function databaseElsewhere(url: string): Promise<PostgresServer> {
  const name = `billonce_test_${crypto.randomUUID().replaceAll('-', '')}`
  const run = async (text: string): Promise<void> => {
    const client = createClient(url)
    await client.connect()
    try {
      await client.query(text)
    } finally {
      await client.end()
    }
  }
  await run(`CREATE DATABASE ${name} ENCODING 'UTF8' TEMPLATE template0`)
  const own = new URL(url)
  own.pathname = `/${name}`
  const notOurs = (): Promise<void> => Promise.reject(new Error('Others use this server too, so it cannot be stopped.'))
  return {
    url: own.href,
    port: Number(own.port || 5432),
    start: notOurs,
    crash: notOurs,
    // `pool.end()` resolves before its connections have closed, and killing one then raises an uncaught error. Without
    // FORCE, PostgreSQL waits up to 5 s for them.
    stop: () => run(`DROP DATABASE ${name}`).catch(() => run(`DROP DATABASE ${name} WITH (FORCE)`)),
  }
}

export interface Bouncer {
  readonly url: string
  stop(): Promise<void>
}

/** PgBouncer in transaction mode in front of a server. */
export async function startBouncer(server: PostgresServer): Promise<Bouncer> {
  const program = findBouncer()
  if (program === undefined) throw new Error('PgBouncer is not installed here (Debian: apt-get install pgbouncer).')
  const folder = temporaryFolder('billonce-bouncer-')
  const port = await findFreePort()
  const behind = new URL(server.url)
  const config = join(folder, 'pgbouncer.ini')
  const password = behind.password === '' ? '' : ` password=${decodeURIComponent(behind.password)}`
  writeFileSync(
    config,
    `[databases]
bounced = host=${behind.hostname} port=${server.port} dbname=${behind.pathname.slice(1)} user=${behind.username}${password}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = ${port}
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = 3
server_check_delay = 0
`,
  )
  chmodSync(config, 0o644)
  const bouncer = keep('TERM', [program, '-q', config], folder)
  const url = `postgres://anybody@127.0.0.1:${port}/bounced`
  await answering(url, () => '')
  return {
    url,
    async stop() {
      const ended = once(bouncer, 'exit')
      bouncer.stdin?.end()
      await ended
      removeTree(folder)
    },
  }
}

export interface Proxy {
  readonly url: string
  /** Cuts both sides of a connection once the server has received this string, up to `times` times. */
  cutAfter(text: string, times?: number): void
  /** Withholds forever the responses to queries that contain this string. */
  swallowAfter(text: string): void
  /** The number of connections cut so far. */
  readonly cuts: number
  stop(): Promise<void>
}

/** Starts a proxy that loses responses: the server runs the query, but the client never gets the result. */
export async function startProxy(server: PostgresServer): Promise<Proxy> {
  let rule: { text: string; left: number; how: 'cut' | 'swallow' } | undefined
  let cuts = 0
  const sockets = new Set<Socket>()
  const listener = createServer((client) => {
    const behind = connect(server.port, new URL(server.url).hostname)
    let isDeaf = false
    for (const socket of [client, behind]) {
      sockets.add(socket)
      socket.on('error', () => {})
      socket.on('close', () => {
        sockets.delete(socket)
        client.destroy()
        behind.destroy()
      })
    }
    client.on('data', (chunk) => {
      if (rule !== undefined && rule.left > 0 && chunk.includes(rule.text)) {
        rule.left -= 1
        cuts += 1
        isDeaf = true
        // The first byte of the response shows that the server has run the query.
        if (rule.how === 'cut') behind.once('data', () => setTimeout(() => client.destroy(), 20))
      }
      behind.write(chunk)
    })
    behind.on('data', (chunk) => {
      if (!isDeaf) client.write(chunk)
    })
  })
  listener.listen(0, '127.0.0.1')
  await once(listener, 'listening')
  const url = new URL(server.url)
  url.hostname = '127.0.0.1'
  url.port = String((listener.address() as AddressInfo).port)
  return {
    url: url.href,
    cutAfter: (text, times = 1) => void (rule = { text, left: times, how: 'cut' }),
    swallowAfter: (text) => void (rule = { text, left: 1, how: 'swallow' }),
    get cuts() {
      return cuts
    },
    async stop() {
      for (const socket of sockets) socket.destroy()
      await new Promise((resolve) => listener.close(resolve))
    },
  }
}

/** Loads pg only now, because ./dev runs this file while npm is still installing. */
function createClient(connectionString: string): Client {
  const pg = createRequire(import.meta.url)('pg') as typeof import('pg')
  return new pg.Client({ connectionString })
}

function temporaryFolder(prefix: string, parent = tmpdir()): string {
  const folder = mkdtempSync(join(parent, prefix))
  const { uid } = asUser()
  if (uid !== undefined) chownSync(folder, uid, -1)
  return folder
}

async function answering(url: string, why: () => string): Promise<void> {
  const untilMs = performance.now() + 60_000
  for (;;) {
    const client = createClient(url)
    client.on('error', () => {})
    try {
      await client.connect()
      await client.query('SELECT 1')
      await client.end()
      return
    } catch (error) {
      await client.end().catch(() => {})
      if (performance.now() > untilMs)
        throw new Error(`It does not answer: ${String(error)}\n${why()}`, { cause: error })
      await sleep(50)
    }
  }
}

if (process.argv[1] === import.meta.filename && isOurServer) {
  const missing = [findServer() ?? 'postgresql', findBouncer() ?? 'pgbouncer'].filter((part) => !part.startsWith('/'))
  process.stdout.write(missing.join(' '))
}
