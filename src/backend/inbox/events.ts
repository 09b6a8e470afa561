/**
 * Webhooks: an event is stored first and answered, and then worked on until it is done. Seen is not done: a repeat of a
 * stored event changes nothing, and a crash leaves the event due.
 */
import type { Bytes } from '../../core/runtime.ts'
import { mustBe } from '../../core/errors.ts'
import { readName } from '../../core/model/key.ts'
import { idOf } from '../../core/model/values.ts'
import type { Fields } from '../postgres/pool.ts'
import { literal } from './database.ts'
import type { Database, Transaction } from './database.ts'
import { answerOf, readBytes, Refusal, textOf } from './http.ts'

/** A webhook as it came in. Signatures are made over its exact bytes. */
export interface Delivery {
  readonly headers: Headers
  readonly bytes: Bytes
  /** The bytes as text: UTF-8, or the encoding that `Content-Type` names. Another one is refused with 415. */
  readonly text: string
  readonly url: URL
  /** Says why `read` refuses the message. The sender and `onError` get the text, so it must hold no secret. */
  readonly explain?: (why: string) => void
}

export interface ReceivedEvent<E> {
  /**
   * The sender's id of the event, the same in each repeat: 1 to 255 characters. A number is taken as text. An event
   * without one is reported and not stored; the others of its message are.
   */
  readonly id: string
  /** Plain data, stored as JSON. */
  readonly event: E
}

/** The events of a webhook; `undefined` if the signature is wrong; a `Response` for a message that only wants an answer. */
export type Received<E> = readonly ReceivedEvent<E>[] | Response | undefined

/** How one sender signs and names its events. */
export interface EventSource<E> {
  /** Stored with each event, so it never changes. Two endpoints need two names. */
  readonly name: string
  /** Checks the signature and reads the events. */
  read(delivery: Delivery): Promise<Received<E>> | Received<E>
}

/** An event that is due. */
export interface DueEvent<E> extends ReceivedEvent<E> {
  readonly account: string
  /** The client of your pool in the transaction that marks the event as done. */
  readonly db: Transaction
}

/** An event is done when the work resolves. */
export type EventWork<E> = (due: DueEvent<E>) => unknown

/** An event whose work has failed, whose process has died, or that nobody works on. */
export interface FailingEvent {
  readonly source: string
  readonly account: string
  readonly id: string
  readonly attempts: number
  /** The last error; `undefined` if the process died. */
  readonly error: string | undefined
  readonly receivedAt: Date
  readonly nextAttemptAt: Date
}

/** The number of events that are worked on at a time, so that requests find a connection of the pool. */
const LANES = 4
const POLL_MS = 1000

type Texts = [nr: string, source: string, account: string, id: string]

export class Events {
  readonly #database: Database
  readonly #onError: (error: unknown) => void
  readonly #works = new Map<string, EventWork<unknown>>()
  readonly #lanes = new Set<Promise<void>>()
  #timer: ReturnType<typeof setInterval> | undefined

  constructor(database: Database, onError: (error: unknown) => void) {
    this.#database = database
    this.#onError = onError
  }

  /** @throws {InvalidInputError} the source has no name, or another one has it */
  register<E>(source: EventSource<E>, work: EventWork<E>): void {
    const name = readName(source.name, 'source.name')
    mustBe(!this.#works.has(name), 'source.name', `another name than '${name}', which has a handler already`)
    this.#works.set(name, work as EventWork<unknown>)
  }

  /** Stores the events of a webhook. Resolves when they are on disk. */
  async receive<E>(source: EventSource<E>, request: Request, account: string): Promise<Response> {
    const whose = literal(readName(account, 'account'))
    const bytes = await readBytes(request)
    const { headers, url } = request
    let why = `This was not signed by ${source.name}, or too long ago.`
    const delivery = {
      explain: (text: string) => void (why = text),
      headers,
      bytes,
      url: new URL(url),
      // Read only if the source asks for it: its messages may be no text.
      get text() {
        return textOf(bytes, headers)
      },
    }
    const read = await this.#read(source, delivery)
    if (read instanceof Response) return read
    if (!read) {
      const refusal = new Refusal(400, 'signature-wrong', why)
      // A wrong secret in your settings looks the same, so it is reported.
      this.#onError(refusal)
      throw refusal
    }
    const rows: string[] = []
    const faults: unknown[] = []
    for (const { id, event } of read) {
      try {
        const values = [literal(readName(idOf(id), 'id')), literal(JSON.stringify(event))]
        rows.push(`(${literal(source.name)}, ${whose}, ${values.join(', ')})`)
      } catch (error) {
        faults.push(error)
      }
    }
    const { events } = this.#database
    if (rows.length > 0)
      await this.#database.run(
        `INSERT INTO ${events} (source, account, id, event) VALUES ${rows.join(', ')} ON CONFLICT DO NOTHING`,
      )
    if (this.#timer) this.#look()
    // The sender repeats the message, so an event that `read` can name later is not lost.
    if (faults.length > 0)
      throw new Refusal(
        500,
        'event-not-readable',
        `${faults.length} of ${read.length} events of ${source.name} have no id of 1 to 255 characters, or are no JSON. The others are stored. Give them an id in the \`read\` of the source, or leave them out there.`,
        { cause: faults[0] },
      )
    return answerOf(200, '{"received":true}')
  }

  /** A sender does not hear why its text is refused, so it is reported here. */
  async #read<E>(source: EventSource<E>, delivery: Delivery): Promise<Received<E>> {
    try {
      return await source.read(delivery)
    } catch (error) {
      if (error instanceof Refusal) this.#onError(error)
      throw error
    }
  }

  start(): void {
    this.#timer ??= setInterval(() => this.#look(), POLL_MS)
    this.#look()
  }

  async stop(): Promise<void> {
    clearInterval(this.#timer)
    this.#timer = undefined
    await Promise.all(this.#lanes)
  }

  /** Works on the events that are due, until none is left. */
  async resume(): Promise<void> {
    await Promise.all(Array.from({ length: LANES }, () => this.#work(() => false)))
  }

  async listFailing(): Promise<FailingEvent[]> {
    const rows = await this.#database.run(
      `SELECT source, account, id, attempts, error, received_at, next_at FROM ${this.#database.events}
        WHERE done_at IS NULL AND (error IS NOT NULL OR attempts > 1 OR next_at < now() - interval '10 minutes')
        ORDER BY attempts DESC, nr LIMIT 1000`,
    )
    return rows.map((row) => ({
      source: String(row['source']),
      account: String(row['account']),
      id: String(row['id']),
      attempts: Number(row['attempts']),
      error: typeof row['error'] === 'string' ? row['error'] : undefined,
      receivedAt: new Date(row['received_at'] as Date),
      nextAttemptAt: new Date(row['next_at'] as Date),
    }))
  }

  /** Adds a lane if there is room. A lane ends when nothing is due. */
  #look(): void {
    if (this.#lanes.size >= LANES) return
    const lane = this.#work(() => this.#timer === undefined)
      .catch(this.#onError)
      .finally(() => this.#lanes.delete(lane))
    this.#lanes.add(lane)
  }

  async #work(isStopped: () => boolean): Promise<void> {
    while (!isStopped()) {
      const claimed = await this.#claim()
      if (!claimed) return
      await this.#workOn(claimed)
    }
  }

  /**
   * Takes the next event and commits the time of its next attempt: after 1 s, 2 s, 4 s, up to an hour. So an event that
   * ends the process each time does not stay the first in line.
   */
  async #claim(): Promise<Fields | undefined> {
    const { events } = this.#database
    if (this.#works.size === 0) return undefined
    const [row] = await this.#database.run(
      `UPDATE ${events} SET attempts = attempts + 1, next_at = now() + least(3600, 2 ^ least(attempts, 12)) * interval '1 second'
        WHERE nr = (SELECT nr FROM ${events} WHERE done_at IS NULL AND next_at <= now()
          AND source IN (${[...this.#works.keys()].map(literal).join(', ')}) ORDER BY next_at LIMIT 1 FOR UPDATE SKIP LOCKED)
        RETURNING nr, source, account, id`,
    )
    return row
  }

  async #workOn(claimed: Fields): Promise<void> {
    const { events } = this.#database
    const [nr, source, account, id] = ['nr', 'source', 'account', 'id'].map((name) => String(claimed[name])) as Texts
    // One lock lasts as long as the work; another worker that claims the event meanwhile does not get it. The lock on the
    // row is waited for, because the claims of others hold it for a moment.
    const isOurs = `pg_try_advisory_xact_lock(hashtextextended(${literal(`${events}\n${nr}`)}, 0))`
    const opening = `SELECT event FROM ${events} WHERE nr = ${nr} AND done_at IS NULL AND ${isOurs} FOR UPDATE;
      SAVEPOINT billonce_work`
    try {
      await this.#database.transaction(opening, async (db, [row]) => {
        if (!row) return { result: undefined, sql: 'ROLLBACK' }
        const event: unknown = JSON.parse(String(row['event']))
        await this.#works.get(source)?.({ id, account, event, db })
        const done = `UPDATE ${events} SET done_at = now(), error = NULL WHERE nr = ${nr}`
        // RELEASE fails if the work has ended the transaction by itself.
        return { result: undefined, sql: `RELEASE SAVEPOINT billonce_work; ${done}; COMMIT` }
      })
    } catch (error) {
      this.#onError(new Error(`The event ${id} of ${source} failed. It will be tried again.`, { cause: error }))
      const text = literal(String(error).replaceAll('\0', '').slice(0, 1000))
      await this.#database.run(`UPDATE ${events} SET error = ${text} WHERE nr = ${nr} AND done_at IS NULL`)
    }
  }
}
