/**
 * A child process for the multi-process tests: `journal.ts <command> <path> [number] [name]`. An empty path means the
 * default. It prints JSON lines synchronously, so the output matches the acknowledged writes even if it is killed.
 */
import { existsSync, writeSync } from 'node:fs'
import { join } from 'node:path'
import type { WorkerOptions } from 'node:worker_threads'
import type { JournalEntry } from '../../../src/core/model/entry/entry.ts'
import { sqliteJournal } from '../../../src/journals/sqlite/journal.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'

const [command = '', path = '', number = '0', name = String(process.pid)] = process.argv.slice(2)
const count = Number(number)

const { RUN_AS_UID, RUN_AS_GID } = process.env
if (RUN_AS_UID !== undefined) {
  // The user comes last, because only root may change its groups.
  process.setgroups!([])
  if (RUN_AS_GID !== undefined) process.setgid!(Number(RUN_AS_GID))
  process.setuid!(Number(RUN_AS_UID))
}

function tell(line: unknown): void {
  writeSync(1, `${JSON.stringify(line)}\n`)
}

function createEntry(index: number, state: JournalEntry['state'] = 'sending', version = 1): JournalEntry {
  return sampleEntry({ operationId: `${name}-${index}`, state, version })
}

/** Changes each timer of one minute in the journal's thread, whose program is a string in this bundle. */
function replaceMinuteInThread(delayMs: number): void {
  const threads = process.getBuiltinModule('node:worker_threads')
  const prelude = `{
    const real = setTimeout
    globalThis.setTimeout = (work, ms) => real(work, ms === 60000 ? ${delayMs} : ms)
  }`
  class Worker extends threads.Worker {
    constructor(program: string, options: WorkerOptions) {
      super(prelude + program, options)
    }
  }
  Object.assign(threads, { Worker })
}

const SLEEP = new Int32Array(new SharedArrayBuffer(4))
// With sixteen processes on a slow disk, the last one can wait longer than the default timeout.
const busyTimeoutMs = 100_000
const journal = sqliteJournal({ path: path === '' ? undefined : path, busyTimeoutMs })

async function run(): Promise<void> {
  switch (command) {
    // Inserts and then settles `count` operations, four at a time.
    case 'bill': {
      let next = 0
      const one = async (): Promise<void> => {
        while (next < count) {
          const index = next++
          const { inserted } = await journal.insert(createEntry(index), [])
          const replaced = await journal.replace(createEntry(index, 'succeeded', 2))
          if (!inserted || !replaced) throw new Error(`Operation ${index} was refused.`)
        }
      }
      await Promise.all([one(), one(), one(), one()])
      tell({ done: count })
      await journal.close()
      break
    }
    // Leases deliverable entries until none is left.
    case 'claim': {
      const claimed: string[] = []
      // Wait at a barrier, or one process might finish before the other starts.
      await journal.knowsSinceMs('charge')
      tell('ready')
      while (!existsSync(`${path}-go`));
      for (;;) {
        const { entries } = await journal.listDeliverable(sampleEntry(), 1000)
        const free = entries.filter(({ claim }) => claim === null)
        if (free.length === 0) break
        for (const entry of free.slice(0, 5)) {
          const claim = { owner: journal.owner, untilMs: entry.namedAtMs + 60_000 }
          if (await journal.replace({ ...entry, version: entry.version + 1, claim })) claimed.push(entry.key)
        }
      }
      tell(claimed)
      await journal.close()
      break
    }
    // In each round, waits at a barrier and then opens a journal that does not exist yet.
    case 'open': {
      tell('ready')
      for (let round = 0; round < count; round++) {
        // Sleep briefly, because sixteen busy loops would starve the process that opens the barrier.
        while (!existsSync(join(path, `go-${round}`))) Atomics.wait(SLEEP, 0, 0, 0.2)
        const store = sqliteJournal({ path: join(path, `round-${round}`, 'journal.sqlite'), busyTimeoutMs })
        const { inserted } = await store.insert(createEntry(round), [])
        await store.close()
        tell({ round, inserted })
      }
      break
    }
    // Opens the journal, writes one entry and closes it, `count` times.
    case 'reopen': {
      for (let round = 0; round < count; round++) {
        const store = sqliteJournal({ path, busyTimeoutMs })
        await store.insert(createEntry(round), [])
        await store.close()
      }
      break
    }
    // Inserts until it is killed.
    case 'stream': {
      let next = 0
      const one = async (): Promise<void> => {
        for (;;) {
          const index = next++
          await journal.insert(createEntry(index), [])
          tell(index)
        }
      }
      await Promise.all([one(), one(), one()])
      break
    }
    // Kills itself as soon as the last of `count` inserts is acknowledged.
    case 'crash': {
      for (let index = 0; index < count; index++) await journal.insert(createEntry(index), [])
      process.kill(process.pid, 'SIGKILL')
      break
    }
    // Inserts one entry and does not close the journal.
    case 'insert': {
      try {
        tell(await journal.insert(createEntry(0), []))
      } catch (error) {
        const { fault, message } = error as { fault?: string; message?: string }
        tell({ fault, message })
      }
      break
    }
    // Inserts `count` entries, and stays idle until it is killed. A minute passes in 100 ms.
    case 'idle': {
      replaceMinuteInThread(100)
      for (let index = 0; index < count; index++) await journal.insert(createEntry(index), [])
      tell('inserted')
      setInterval(() => undefined, 1000)
      break
    }
    // Inserts one entry and ends, with or without closing the journal. A minute takes a day.
    case 'end':
    case 'close-and-end': {
      replaceMinuteInThread(86_400_000)
      await journal.insert(createEntry(0), [])
      if (command === 'close-and-end') await journal.close()
      tell('done')
      break
    }
    case 'owner': {
      tell(journal.owner)
      await journal.knowsSinceMs('charge')
      setInterval(() => undefined, 1000)
      break
    }
    // Prints whether the lease owner `name` is gone.
    case 'gone': {
      tell(await journal.isGone(name))
      break
    }
    default:
      throw new Error(`No such command: ${command}`)
  }
}

// CommonJS bundles have no top-level await. A rejection still ends the process.
void run()
