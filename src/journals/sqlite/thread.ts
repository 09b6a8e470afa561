/**
 * The entry point of the SQLite worker thread. Runs reads immediately, and passes writes to the group commit.
 *
 * The build bundles this file and its imports into a string (scripts/bundle-thread.mjs), because a separate file would
 * be missing from an application's bundle.
 */
import { receiveMessageOnPort, workerData } from 'node:worker_threads'
import { isBusy, toErrorResponse } from './errors.ts'
import { JournalFile, sleepBriefly } from './file.ts'
import { GroupCommit } from './group-commit.ts'
import { runRead } from './reads.ts'
import type { PendingRead } from './reads.ts'
import type { Batch, TaskResult, ThreadData } from './protocol.ts'

const { settings, port } = workerData as ThreadData
const file = new JournalFile(settings)
const writes = new GroupCommit(file, settings, { receive, sendResults })
let reads: PendingRead[] = []
let isClosing = false

port.on('message', (batch: Batch) => {
  enqueueBatch(batch)
  // Reads run between write attempts, so they never wait for the write lock.
  for (;;) {
    receive()
    if (reads.length === 0 && writes.isIdle) break
    runQueuedReads()
    if (!writes.isIdle) writes.commit()
  }
  if (isClosing) close()
})

function enqueueBatch({ tasks, nowMs }: Batch): void {
  file.applicationNowMs = nowMs
  const untilMs = performance.now() + settings.busyTimeoutMs
  for (const task of tasks) {
    if (task.task === 'close') isClosing = true
    else if (task.task === 'insert' || task.task === 'replace' || task.task === 'remove' || task.task === 'confirm')
      writes.add(task, untilMs)
    else reads.push({ task, untilMs, from: 0, rows: [] })
  }
}

function receive(): void {
  for (let received = receiveMessageOnPort(port); received !== undefined; received = receiveMessageOnPort(port)) {
    enqueueBatch(received.message as Batch)
  }
}

function sendResults(results: readonly TaskResult[]): void {
  if (results.length > 0) port.postMessage(results)
}

function runQueuedReads(): void {
  const now = reads
  reads = []
  const results: TaskResult[] = []
  for (const reading of now) {
    const { id } = reading.task
    try {
      // A connection to a deleted WAL would not see what other processes write.
      if (reading === now[0]) file.disconnectIfStale()
      const value = readWithRetry(reading)
      if (value === undefined) reads.push(reading)
      else results.push({ id, value })
    } catch (error) {
      results.push(toErrorResponse(id, error, settings))
    }
  }
  sendResults(results)
}

/** Even a read gets SQLITE_BUSY while another process recovers the file or removes its WAL. */
function readWithRetry(reading: PendingRead): unknown {
  for (;;) {
    try {
      return runRead(file, reading)
    } catch (error) {
      if (!isBusy(error) || performance.now() >= reading.untilMs) throw error
      sleepBriefly()
    }
  }
}

function close(): void {
  try {
    writes.close()
    file.close()
  } catch {
    // Acknowledged writes are durable. The next process that opens the file recovers it.
  }
  port.close()
}
