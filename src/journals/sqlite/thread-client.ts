/**
 * The main thread's side of the SQLite worker: starts one worker per file and settings, sends it tasks, and settles the
 * pending calls.
 */
import type { MessagePort, Worker } from 'node:worker_threads'
import { JournalUnavailableError } from '../../core/errors.ts'
import { markOpenFailure } from '../../core/journal/open-failure.ts'
import { loadBuiltin } from '../process-owner.ts'
import { assertOutlivesDeploys } from './default-file.ts'
import { findDiscardingHost, warnIfEphemeral } from './ephemeral-disk.ts'
import { redactDatabaseUrl } from './location.ts'
import { program } from './program.ts'
import type { Batch, Task, TaskResult, Tasks, ThreadData, ThreadSettings } from './protocol.ts'

/** Yield to the event loop after settling this many calls, so that a large commit does not delay timers and I/O. */
const MAX_SETTLED_PER_TURN = 32
/**
 * A caller often writes again as soon as its call resolves. While results are still being delivered, buffer up to this
 * many new tasks, so that they share one fsync.
 */
const MAX_DEFERRED_TASKS = 128

interface PendingCall {
  readonly resolve: (value: unknown) => void
  readonly reject: (error: JournalUnavailableError) => void
  readonly onSettled: () => void
}

class Thread {
  /** The journals that use this thread. The last journal to close stops the thread. */
  readonly members = new Set<object>()
  readonly #path: string
  readonly #worker: Worker
  readonly #port: MessagePort
  readonly #ended: Promise<void>
  readonly #pending = new Map<number, PendingCall>()
  #lastId = 0
  #outbox: Task[] = []
  readonly #inbox: TaskResult[] = []
  #wasAlone = false
  #cause: unknown

  constructor(settings: ThreadSettings, onEnd: () => void) {
    this.#path = settings.path
    const threads = loadWorkerThreads()
    warnIfEphemeral(settings.path)

    // Use a dedicated channel, because in Deno the worker cannot poll `parentPort` for messages.
    const { port1, port2 } = new threads.MessageChannel()
    this.#port = port1
    const isTrial = settings.isRelative === true || findDiscardingHost(settings.path) !== undefined
    this.#worker = startWorker(threads, { ...settings, isTrial }, port2)

    port1.on('message', (results: readonly TaskResult[]) => {
      const isDraining = this.#inbox.length > 0
      // Not `push(...answers)`, which overflows the stack at about 120,000 arguments.
      for (const result of results) this.#inbox.push(result)
      if (!isDraining) this.#settleSome()
    })
    this.#worker.on('error', (error) => {
      this.#cause = error
    })

    this.#ended = new Promise((resolve) => {
      this.#worker.on('exit', () => {
        onEnd()
        // Drain the results that the worker sent before it exited.
        for (
          let received = threads.receiveMessageOnPort(port1);
          received;
          received = threads.receiveMessageOnPort(port1)
        )
          for (const result of received.message as readonly TaskResult[]) this.#inbox.push(result)
        port1.close()
        this.#end()
        resolve()
      })
    })
  }

  request(task: keyof Tasks, input: object, onSettled: () => void): Promise<unknown> {
    return new Promise((resolve, reject) => {
      // Keeps the process alive while a call waits.
      if (this.#pending.size === 0) this.#keepAlive(true)
      this.#lastId++
      this.#pending.set(this.#lastId, { resolve, reject, onSettled })
      this.#outbox.push({ id: this.#lastId, task, ...input } as Task)
      if (this.#outbox.length > 1) return
      // Wait one event loop turn, to send its tasks as one batch. If this is the only pending call, and the previous
      // call also was, there is probably nothing to batch, so send it in a microtask.
      if (this.#wasAlone && this.#pending.size === 1) void Promise.resolve().then(() => this.#flush())
      else runNextTurn(() => this.#flush())
    })
  }

  async close(): Promise<void> {
    this.#keepAlive(true)
    this.#send([{ id: 0, task: 'close' }])
    await this.#ended
  }

  #keepAlive(shouldRef: boolean): void {
    for (const handle of [this.#worker, this.#port]) {
      if (shouldRef) handle.ref()
      else handle.unref()
    }
  }

  #send(tasks: readonly Task[]): void {
    this.#port.postMessage({ tasks, nowMs: Date.now() } satisfies Batch)
  }

  #flush(): void {
    if (this.#inbox.length > 0 && this.#outbox.length < MAX_DEFERRED_TASKS) {
      runNextTurn(() => this.#flush())
      return
    }
    this.#wasAlone = this.#pending.size === 1
    this.#send(this.#outbox)
    this.#outbox = []
  }

  #settleSome(): void {
    this.#settle(MAX_SETTLED_PER_TURN)
    if (this.#inbox.length > 0) runNextTurn(() => this.#settleSome())
  }

  #settle(limit: number): void {
    for (const result of this.#inbox.splice(0, limit)) {
      const caller = this.#pending.get(result.id)
      if (!caller) continue
      this.#pending.delete(result.id)
      if ('fault' in result) caller.reject(toJournalError(result))
      else caller.resolve(result.value)
      caller.onSettled()
    }
    if (this.#pending.size === 0) this.#keepAlive(false)
  }

  #end(): void {
    this.#settle(this.#inbox.length)
    const cause = this.#cause
    const message = redactDatabaseUrl(`The thread of the journal ${this.#path} ended.`)
    for (const { reject, onSettled } of this.#pending.values()) {
      reject(new JournalUnavailableError(message, { fault: 'unavailable', cause }))
      onSettled()
    }
    this.#pending.clear()
  }
}

const threads = new Map<string, Thread>()

/** One journal's handle on a worker thread, which it may share with other journals. */
export class ThreadClient {
  readonly #settings: ThreadSettings
  /** Journals with the same settings share a thread. */
  readonly #threadId: string
  #pendingCount = 0
  #onIdle: (() => void) | undefined
  #closing: Promise<void> | undefined
  /** The APIs of this journal's clients, until each has passed the check. */
  readonly #uncheckedApis = new Set<string>()

  constructor(settings: ThreadSettings) {
    this.#settings = settings
    this.#threadId = JSON.stringify(settings)
  }

  /** The check waits for the first request, because builds and server rendering create clients that they never use. */
  noteApi(baseUrl: string): void {
    this.#uncheckedApis.add(baseUrl)
  }

  assertOpen(): void {
    if (this.#closing) throw new JournalUnavailableError('The journal was closed.', { fault: 'closed' })
  }

  /**
   * Returns the thread's promise directly instead of being `async`, because this runs twice for every billing call.
   *
   * @throws {JournalUnavailableError} the journal is closed or may not be used, or the thread cannot be started
   */
  request<Name extends keyof Tasks>(task: Name, input: Tasks[Name]['input']): Promise<Tasks[Name]['output']> {
    this.assertOpen()
    for (const baseUrl of this.#uncheckedApis) {
      assertOutlivesDeploys(this.#settings, baseUrl)
      this.#uncheckedApis.delete(baseUrl)
    }

    const result = this.#getThread().request(task, input, this.#onSettled)
    this.#pendingCount += 1
    // `Tasks` defines the result type of each task.
    return result as Promise<Tasks[Name]['output']>
  }

  /** Waits for pending calls, then stops the thread unless another journal uses it. */
  close(): Promise<void> {
    this.#closing ??= this.#leave()
    return this.#closing
  }

  readonly #onSettled = (): void => {
    this.#pendingCount -= 1
    if (this.#pendingCount === 0) this.#onIdle?.()
  }

  #getThread(): Thread {
    const id = this.#threadId
    let thread = threads.get(id)
    if (!thread) {
      const started = new Thread(this.#settings, () => {
        if (threads.get(id) === started) threads.delete(id)
      })
      threads.set(id, started)
      thread = started
    }
    thread.members.add(this)
    return thread
  }

  async #leave(): Promise<void> {
    if (this.#pendingCount > 0) {
      await new Promise<void>((resolve) => {
        this.#onIdle = resolve
      })
    }
    const thread = threads.get(this.#threadId)
    if (!thread?.members.delete(this) || thread.members.size > 0) return
    threads.delete(this.#threadId)
    await thread.close()
  }
}

/**
 * Like `setImmediate`, which we avoid because users' fake timers would make every call hang. Fake timers leave
 * `scheduler.yield()` alone.
 */
function runNextTurn(run: () => void): void {
  void timers?.scheduler.yield().then(run)
}

/** Loaded eagerly, before a test installs fake timers: in Bun, this module captures `setImmediate` when it loads. */
const timers = /* @__PURE__ */ loadBuiltin('node:timers/promises')

type Threads = typeof import('node:worker_threads')

function loadWorkerThreads(): Threads {
  const threads = loadBuiltin('node:worker_threads')
  if (threads) return threads

  const message = 'The SQLite journal needs Node 26.3.1 or later. In a browser, use indexedDbJournal().'
  throw markOpenFailure(new JournalUnavailableError(message, { fault: 'unavailable' }))
}

function startWorker(threads: Threads, settings: ThreadSettings, port: MessagePort): Worker {
  const isText = typeof program === 'string'

  try {
    // Do not inherit the application's flags or environment, which may preload modules.
    return new threads.Worker(program, {
      eval: isText,
      name: 'billonce journal',
      workerData: { settings, port } satisfies ThreadData,
      transferList: [port],
      execArgv: [],
      // When running from source, the compile cache saves most of the startup time.
      env: isText ? {} : { NODE_COMPILE_CACHE: process.env['NODE_COMPILE_CACHE'] ?? '' },
    })
  } catch (cause) {
    throw new JournalUnavailableError('The thread of the SQLite journal cannot be started.', {
      fault: 'unavailable',
      cause,
    })
  }
}

function toJournalError(result: Extract<TaskResult, { fault: unknown }>): JournalUnavailableError {
  const { fault, message, detail, isOpenFailure } = result
  const cause = detail === null ? {} : { cause: new Error(redactDatabaseUrl(detail)) }
  const error = new JournalUnavailableError(redactDatabaseUrl(message), { fault, ...cause })
  return isOpenFailure ? markOpenFailure(error) : error
}
