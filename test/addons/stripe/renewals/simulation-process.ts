/** Processes that use a real PostgreSQL in virtual time, and can be killed at any query or request. */
import { setImmediate as yieldToIo, setTimeout as sleep } from 'node:timers/promises'
import type { PostgresPool } from 'billonce/postgres'
import type pg from 'pg'
import { vi } from 'vitest'

/** Captured before the timers are faked. */
const sleepInRealTime = sleep
const inFlight = new Set<Promise<unknown>>()

function track<T>(query: Promise<T>): Promise<T> {
  const tracked = query.finally(() => inFlight.delete(tracked))
  inFlight.add(tracked)
  return tracked
}

/** Runs the fake timers until the work and its queries are done. Time hardly passes while a query is running. */
export async function runToEnd<T>(work: Promise<T>): Promise<T> {
  const state = { isDone: false }
  void Promise.allSettled([work]).then(() => (state.isDone = true))
  for (let idleTurns = 0; !state.isDone || idleTurns < 2; idleTurns += 1) {
    if (inFlight.size > 0) {
      idleTurns = 0
      // A query may wait for a lock whose holder waits for a timer.
      await Promise.race([Promise.allSettled(inFlight), sleepInRealTime(20)])
    } else if (idleTurns > 5) await sleepInRealTime(1)
    vi.advanceTimersByTime(Math.max(1, idleTurns - 5))
    await yieldToIo()
  }
  return await work
}

export class Process {
  /** The process dies when this reaches 0. Each query and request counts twice: before and after its effect. */
  stepsLeft = Infinity
  isDead = false
  readonly pool: PostgresPool
  readonly fetch: typeof fetch
  readonly #clients = new Set<pg.PoolClient>()
  readonly #onDeath = new Set<(result: undefined) => void>()

  constructor(pool: pg.Pool, send: typeof fetch) {
    this.fetch = (input, init) => this.#step(() => send(input, init))
    const connect = async () => {
      const client = await track(pool.connect())
      this.#clients.add(client)
      return {
        query: (text: string, values?: unknown[]) => {
          // Leases and expiries go by the database's clock.
          const sql = text.replaceAll('clock_timestamp()', `to_timestamp(${Date.now() / 1000})`)
          return this.#step(() => track(client.query(sql, values)))
        },
        release: (destroy?: boolean | Error) => void (this.#clients.delete(client) && client.release(destroy)),
      }
    }
    this.pool = { connect: () => this.#step(connect) }
  }

  /** Resolves with `undefined` if the process dies first. */
  run<T>(work: () => Promise<T>): Promise<T | undefined> {
    return new Promise((resolve, reject) => {
      this.#onDeath.add(resolve)
      work().then(resolve, reject)
    })
  }

  /** Closes the connections, which rolls back their transactions. */
  kill(): void {
    this.isDead = true
    for (const client of this.#clients) client.release(true)
    this.#clients.clear()
    for (const resolve of this.#onDeath) resolve(undefined)
  }

  async #step<T>(effect: () => Promise<T>): Promise<T> {
    await this.#hangIfDead()
    try {
      return await effect()
    } finally {
      await this.#hangIfDead()
    }
  }

  async #hangIfDead(): Promise<void> {
    this.stepsLeft -= 1
    if (this.stepsLeft > 0 && !this.isDead) return
    this.kill()
    await new Promise(() => {})
  }
}
