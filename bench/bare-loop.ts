/**
 * The baseline for the SQLite journal: the same design and schema (node:sqlite in a thread, WAL, synchronous FULL,
 * group commit), but without building entries, validation, duplicate checks, other processes or error handling. The
 * difference is the journal's overhead.
 */
import { Worker } from 'node:worker_threads'
import { bareOperation } from './bare-operation.ts'
import type { Work } from './journal-work.ts'
import { createOperation, writtenRows } from './journal-work.ts'

const THREAD = `
  const { parentPort, workerData, receiveMessageOnPort } = require('node:worker_threads')
  const { DatabaseSync } = require('node:sqlite')
  const db = new DatabaseSync(workerData.path)
  db.exec('PRAGMA synchronous = FULL; PRAGMA wal_autocheckpoint = 250')
  const statements = workerData.statements.map((text) => db.prepare(text))
  const begin = db.prepare('BEGIN IMMEDIATE')
  const commit = db.prepare('COMMIT')
  parentPort.on('message', (first) => {
    for (let message = { message: first }; message !== undefined; message = receiveMessageOnPort(parentPort)) {
      let writes = message.message
      for (let more = receiveMessageOnPort(parentPort); more !== undefined; more = receiveMessageOnPort(parentPort)) writes = writes.concat(more.message)
      begin.run()
      for (const [which, values] of writes) statements[which].run(...values)
      commit.run()
      parentPort.postMessage(writes.length)
    }
  })`

export interface BareLoop {
  readonly work: Work
  close(): Promise<void>
}

export async function bareLoop(path: string): Promise<BareLoop> {
  // Let the journal create the file, so that the tables and indexes are the same.
  const { insert, update, buildValues } = bareOperation('entries', await writtenRows(path), 'key', () => '?')
  const worker = new Worker(THREAD, { eval: true, workerData: { path, statements: [insert, update] } })
  const waiting: (() => void)[] = []
  worker.on('message', (done: number) => {
    for (const resolve of waiting.splice(0, done)) resolve()
  })
  let outbox: unknown[] = []
  const flush = (): void => {
    worker.postMessage(outbox)
    outbox = []
  }
  const ask = (which: number, values: unknown[]): Promise<void> =>
    new Promise((resolve) => {
      waiting.push(resolve)
      outbox.push([which, values])
      if (outbox.length === 1) setImmediate(flush)
    })
  return {
    async work() {
      const { key, operationId } = createOperation().begun
      const [inserted, updated] = buildValues({ key, operation_id: operationId })
      await ask(0, inserted)
      await ask(1, updated)
    },
    async close() {
      await worker.terminate()
    },
  }
}
