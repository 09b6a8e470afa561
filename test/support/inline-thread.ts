/** Runs the SQLite journal's worker on the test's own thread, because starting a thread costs more than most commands. */
import { EventEmitter } from 'node:events'
import * as timers from 'node:timers'
import { compileFunction } from 'node:vm'
import type { WorkerOptions } from 'node:worker_threads'
import { afterAll, beforeAll } from 'vitest'
import type { ThreadData } from '../../src/journals/sqlite/protocol.ts'

const threads = process.getBuiltinModule('node:worker_threads')
const { Worker } = threads
const { setTimeout, clearTimeout } = timers

class InlineWorker extends EventEmitter {
  constructor(program: string, { workerData }: WorkerOptions) {
    super()
    const require = (id: string): unknown =>
      id === 'node:worker_threads' ? { ...threads, workerData } : process.getBuiltinModule(id)
    // Like a real thread, the program has real timers, and a `process` of its own to change.
    const globals = { require, process: Object.create(process) as unknown, setTimeout, clearTimeout }
    Reflect.apply(compileFunction(program, Object.keys(globals)), undefined, Object.values(globals))
    const { port } = workerData as ThreadData
    port.once('close', () => this.emit('exit')).unref()
  }

  ref(): void {}
  unref(): void {}
}

/** Call it at the top of a test file. Not for tests of locks, crashes or the journal: waiting for a lock blocks the test. */
export function inlineSqliteThread(): void {
  beforeAll(() => void Object.assign(threads, { Worker: InlineWorker }))
  afterAll(() => void Object.assign(threads, { Worker }))
}
