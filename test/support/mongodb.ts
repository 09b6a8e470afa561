/**
 * Real MongoDB for tests. Each test file starts its own server, which it may kill. Run directly, this prints `mongodb` if
 * there is no `mongod`, for ./dev.
 */
import { spawn } from 'node:child_process'
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync, readFileSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { fastTmpdir } from './fast-tmpdir.ts'
import { removeTree } from './files.ts'
import { findFreePort } from './free-port.ts'
import { KEEPER } from './postgres.ts'

export interface MongoServer {
  /** Without a database, and without a slash at its end. */
  readonly url: string
  readonly port: number
  /** Kills the server with SIGKILL. */
  crash(): Promise<void>
  start(): Promise<void>
  /** Removes it with all its data. */
  stop(): Promise<void>
}

export const missingMongoMessage =
  'MongoDB is not installed. Put mongod on the PATH, set BILLONCE_TEST_MONGOD to its path, or install micromamba for ./dev.'

export function findMongod(): string | undefined {
  const chosen = process.env['BILLONCE_TEST_MONGOD']
  const folders = [
    ...(process.env['PATH'] ?? '').split(delimiter),
    join(import.meta.dirname, '../../.cache/mongodb/bin'),
  ]
  return (chosen ? [chosen] : folders.map((folder) => join(folder, 'mongod'))).find((path) => existsSync(path))
}

/** Whether a test file or benchmark needs MongoDB and this machine has none. */
export function lacksMongo(path: string): boolean {
  return findMongod() === undefined && /\b(?:newMongoUrl|startMongod)\b/.test(readFileSync(path, 'utf8'))
}

/** The URL of an empty database on this server. */
export function newMongoUrl(server: MongoServer): string {
  return `${server.url}/test_${crypto.randomUUID().replaceAll('-', '')}`
}

/** @param args more arguments for `mongod`. Fail points are enabled */
export async function startMongod(args: readonly string[] = []): Promise<MongoServer> {
  const program = findMongod()
  if (program === undefined) throw new Error(missingMongoMessage)
  const folder = mkdtempSync(join(fastTmpdir(), 'billonce-mongodb-'))
  const log = join(folder, 'log')
  const port = await findFreePort()
  const command = [
    program,
    `--dbpath=${folder}`,
    `--logpath=${log}`,
    ...`--port ${port} --bind_ip 127.0.0.1 --nounixsocket --wiredTigerCacheSizeGB 0.5`.split(' '),
    ...['enableTestCommands=1', 'diagnosticDataCollectionEnabled=false'].flatMap((setting) => [
      '--setParameter',
      setting,
    ]),
    ...args,
  ]
  let server: ChildProcess | undefined
  const isRunning = (): boolean => server?.exitCode === null && server.signalCode === null
  const readLog = (): string => (existsSync(log) ? readFileSync(log, 'utf8') : '')
  const start = async (): Promise<void> => {
    removeTree(log)
    server = spawn('sh', ['-c', KEEPER, 'keeper', 'KILL', ...command], { stdio: ['pipe', 'ignore', 'ignore'] })
    while (!readLog().includes('Waiting for connections')) {
      if (!isRunning()) throw new Error(`mongod did not start:\n${readLog().slice(-2000)}`)
      await sleep(50)
    }
  }
  const crash = async (): Promise<void> => {
    if (!server || !isRunning()) return
    const ended = once(server, 'exit')
    server.stdin?.end()
    await ended
  }
  await start()
  return {
    url: `mongodb://127.0.0.1:${port}`,
    port,
    start,
    crash,
    async stop() {
      await crash()
      removeTree(folder)
    },
  }
}

if (process.argv[1] === import.meta.filename && findMongod() === undefined) process.stdout.write('mongodb')
