/** A backend process that can be killed at any journal write, request or callback. */
import type { JournalEntry, JournalStore } from 'billonce/extend'
import type { StripePayments } from 'billonce/stripe'

/** What a process reaches the outside world with. */
export interface Connections {
  readonly journal: JournalStore
  readonly fetch: typeof fetch
}

export class Process {
  readonly name: string
  readonly payments: StripePayments
  /** Resolves when the process is killed. */
  readonly killed: Promise<void>
  isDead = false
  /** Journal calls so far. */
  journalCalls = 0
  /** Runs after each journal write that the process survived to make. */
  onWrite = (_entry: JournalEntry): void => {}
  /** The entries that the journal has returned so far. */
  readonly rowsRead: JournalEntry[] = []
  /** The host ends the process instead of sending one more request. */
  requestsLeft = Infinity
  #crashPointsLeft = Infinity
  #resolveKilled = (): void => {}

  constructor(name: string, { journal, fetch }: Connections, boot: (own: Connections) => StripePayments) {
    this.name = name
    this.killed = new Promise((resolve) => (this.#resolveKilled = resolve))
    const read = async <T>(work: () => Promise<T>): Promise<T> => {
      this.journalCalls += 1
      return this.isDead ? await hang() : await work()
    }
    const write = async <T>(entry: JournalEntry, work: () => Promise<T>): Promise<T> =>
      await this.unlessKilled(async () => await read(work).finally(() => this.onWrite(entry)))
    const readRows = async <T>(work: () => Promise<T>, getRows: (result: T) => readonly JournalEntry[]): Promise<T> => {
      const result = await read(work)
      this.rowsRead.push(...getRows(result))
      return result
    }
    this.payments = boot({
      fetch: async (input, init) => {
        if (this.requestsLeft-- <= 0) this.kill()
        const response = this.unlessKilled(async () => await fetch(input, init))
        await response.catch(() => {})
        return await this.unlessKilled(async () => await response)
      },
      journal: {
        ...journal,
        owner: name,
        insert: async (...args) => await write(args[0], async () => await journal.insert(...args)),
        replace: async (...args) => await write(args[0], async () => await journal.replace(...args)),
        get: async (...args) =>
          await readRows(
            async () => await journal.get(...args),
            (entry) => (entry ? [entry] : []),
          ),
        history: async (...args) =>
          await readRows(
            async () => await journal.history(...args),
            (entries) => entries,
          ),
        list: async (...args) =>
          await readRows(
            async () => await journal.list(...args),
            ({ entries }) => entries,
          ),
      },
    })
  }

  /**
   * There is a crash point before each write, request, response and callback. There is none between the last write of
   * a call and its return: no library can tell that from a crash just after the return.
   */
  killAfter(crashPoints: number): void {
    this.#crashPointsLeft = crashPoints
  }

  kill(): void {
    this.isDead = true
    this.#resolveKilled()
  }

  /** A crash point. */
  async unlessKilled<T>(work: () => Promise<T> | T): Promise<T> {
    if (this.#crashPointsLeft-- <= 0) this.kill()
    return this.isDead ? await hang() : await work()
  }
}

async function hang(): Promise<never> {
  return await new Promise<never>(() => {})
}
