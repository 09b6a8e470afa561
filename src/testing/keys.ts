/**
 * The fake server's idempotency layer: locks keys, executes writes, stores and replays responses, and recovers from
 * crashes.
 */
import type { FakeApiClock } from './clock.ts'
import type { FindFault, RecoveryPoint } from './faults.ts'
import type { LedgerBook, OpenRequest, RequestFate } from './ledger.ts'
import type { Responses } from './responses.ts'
import { echo, type Params, type Route } from './routes.ts'
import type { Rows } from './rows.ts'
import type { FakeResponse } from './wire.ts'

/** The server's record of a key. */
export interface KeyState {
  readonly firstSeenAtMs: number
  readonly recoveryPoint: RecoveryPoint
  /** Whether a request with this key is running now. */
  readonly inProgress: boolean
  /** The stored response, once there is one. */
  readonly response?: FakeResponse
}

/**
 * The record of an idempotency key. A real server would keep it in a database, so it survives a simulated crash, except
 * for the fields marked "in memory only".
 */
interface KeyRecord {
  readonly key: string | undefined
  readonly account: string
  /**
   * Method, path and raw body. Two requests have the same parameters if all three are equal. A real server would store
   * a hash of them.
   */
  readonly parameters: string
  readonly firstSeenAtMs: number
  recoveryPoint: RecoveryPoint
  response?: FakeResponse
  /** In memory only: a request with this key is running. */
  held?: true
  /** In memory only: the effect was applied, but requests still get "in progress"; see `slowConflict`. */
  slow?: { attemptsLeft: number; untilAtMs: number; retryAfterSeconds: number | undefined }
}

/** A request that passed validation and is ready for the key lookup. */
export interface Write {
  readonly entry: OpenRequest
  readonly route: Route
  readonly url: URL
  readonly params: Params
  readonly account: string
  readonly key: string | undefined
}

interface KeyRules {
  readonly clock: FakeApiClock
  readonly keyRetentionMs: number
  readonly latencyMs: number
  readonly keepsRejections: boolean
}

/** The idempotency keys of one fake server, and the simulated process that handles them. */
export class Keys {
  readonly #rules: KeyRules
  readonly #ledger: LedgerBook
  readonly #rows: Rows
  readonly #responses: Responses
  /** By account and key. */
  readonly #records = new Map<string, KeyRecord>()
  /** Requests that are waiting out their simulated latency. A crash wakes them. */
  readonly #sleepers = new Set<() => void>()
  #idsGiven = 0
  /** The generation of the simulated process. Each crash increments it. */
  generation = 1

  constructor(rules: KeyRules, ledger: LedgerBook, rows: Rows, responses: Responses) {
    this.#rules = rules
    this.#ledger = ledger
    this.#rows = rows
    this.#responses = responses
  }

  /** Looks up and locks the key with no `await` in between, so that the two are atomic, as with a unique constraint. */
  async serve(write: Write, fault: FindFault): Promise<FakeResponse | 'crashed'> {
    const { clock, keyRetentionMs } = this.#rules
    const { entry, account, key } = write
    const nowMs = clock.nowMs()
    const slot = JSON.stringify([account, key])
    const parameters = JSON.stringify([entry.method, entry.path, entry.body])

    const forgotten = fault('forget-keys')
    if (forgotten) {
      entry.faults.push(forgotten.name)
      if (forgotten.all) this.#records.clear()
      else this.#records.delete(slot)
    }

    let record = key === undefined ? undefined : this.#records.get(slot)
    const working = record?.held === true || isSlow(record, nowMs)
    if (record && !working && nowMs - record.firstSeenAtMs >= keyRetentionMs) record = undefined

    if (record && record.parameters !== parameters) {
      entry.did = 'mismatch'
      return this.#responses.problem(422, 'idempotency_key_reused', 'This key was used with other parameters.')
    }

    if (record && working) {
      entry.did = 'busy'
      if (record.slow) record.slow.attemptsLeft -= 1
      return this.#responses.busy(record.slow?.retryAfterSeconds)
    }

    if (record?.recoveryPoint === 'finished' && record.response) {
      entry.did = 'replayed'
      const { status, body, headers } = record.response
      return this.#responses.dated(status, body, { ...headers, 'idempotent-replayed': 'true' })
    }

    record ??= { key, account, parameters, firstSeenAtMs: nowMs, recoveryPoint: 'started' }
    if (key !== undefined) this.#records.set(slot, record)
    return this.#work(write, record, slot, fault)
  }

  /**
   * Runs the write from its recovery point. The request holds the key's lock; a crash during any `await` releases it.
   */
  async #work(write: Write, record: KeyRecord, slot: string, fault: FindFault): Promise<FakeResponse | 'crashed'> {
    const { clock, latencyMs, keepsRejections } = this.#rules
    const { entry, key } = write
    const generation = this.generation
    record.held = true

    const crashes = (point: RecoveryPoint): boolean => {
      const crash = fault('crash')
      if (crash?.at !== point) return false
      entry.faults.push(crash.name)
      this.crash()
      return true
    }

    if (crashes('started')) return 'crashed'

    const slow = fault('delay')
    if (slow) entry.faults.push(slow.name)
    const workMs = slow?.ms ?? latencyMs
    if (workMs > 0) {
      let wake = (): void => {}
      const crashed = new Promise<void>((resolve) => (wake = resolve))
      this.#sleepers.add(wake)
      await Promise.race([clock.sleep(workMs), crashed])
      this.#sleepers.delete(wake)
    }
    if (this.generation !== generation) return 'crashed'

    entry.did = 'resumed'
    if (record.recoveryPoint === 'started') {
      try {
        entry.did = this.#execute(write, record, fault)
      } catch (error) {
        // A custom route threw. Report the error in the response, and store nothing under the key.
        this.#records.delete(slot)
        entry.did = 'failed'
        return this.#responses.problem(500, 'route_failed', String(error))
      }
      if (entry.did === 'refused' && !keepsRejections) this.#records.delete(slot)
    }
    if (crashes('effect-made')) return 'crashed'

    const conflict = fault('slow-conflict')
    delete record.held
    if (conflict && key !== undefined) {
      entry.faults.push(conflict.name)
      const { attempts = Infinity, ms = Infinity, retryAfterSeconds } = conflict
      record.slow = { attemptsLeft: attempts - 1, untilAtMs: clock.nowMs() + ms, retryAfterSeconds }
      return this.#responses.busy(retryAfterSeconds)
    }

    record.recoveryPoint = 'finished'
    if (crashes('finished')) return 'crashed'
    // `#execute` has set `record.reply`, either in this request or in an earlier one that a crash interrupted.
    return record.response as FakeResponse
  }

  /** Applies the effect and stores its response atomically, like a transaction. */
  #execute(write: Write, record: KeyRecord, fault: FindFault): RequestFate {
    const { entry, route, params, account, key } = write
    const failure = fault('saved-failure')
    record.recoveryPoint = 'effect-made'
    if (failure) {
      entry.faults.push(failure.name)
      record.response = this.#responses.problem(failure.status, 'internal_error', 'Something went wrong here.')
      if (!failure.afterEffect) return 'failed'
    }

    const id = `${route.idPrefix}${String(++this.#idsGiven).padStart(6, '0')}`
    const nowMs = this.#rules.clock.nowMs()
    const result = (route.respond ?? echo)(params, { id, account, nowMs })
    if ('refusal' in result) {
      const { status, code, message, json } = result.refusal
      record.response ??= json
        ? this.#responses.json(status, JSON.stringify(json))
        : this.#responses.problem(status, code, message)

      // An API lists a declined payment, but no row exists for a request that it has rejected before trying the card.
      const isDecline = route.kind === 'charge' && (status === 402 || status < 300)
      if (isDecline) this.#rows.add(id, write, { id, ...(json ?? { status: 'declined', code }) }, { hasFailed: true })
      return 'refused'
    }

    const receipt = { id, ...result.receipt }
    this.#rows.add(id, write, receipt, { hasFailed: false })
    this.#ledger.made({
      id,
      kind: route.kind,
      account,
      ...(key !== undefined && { key }),
      params,
      receipt,
      atMs: nowMs,
      request: entry.number,
    })

    const wrongReceipt = fault('wrong-receipt')
    if (wrongReceipt) entry.faults.push(wrongReceipt.name)
    record.response ??= this.#responses.json(
      result.status ?? 200,
      JSON.stringify({ ...receipt, ...wrongReceipt?.fields }),
    )
    return failure ? 'failed' : 'executed'
  }

  getState(key: string, account?: string): KeyState | undefined {
    const found = [...this.#records.values()].filter(
      (record) => record.key === key && (account === undefined || record.account === account),
    )
    const record = found[0]
    if (!record) return undefined
    if (found.length > 1) throw new RangeError('Several accounts use this key. Pass the account too')
    return {
      firstSeenAtMs: record.firstSeenAtMs,
      inProgress: record.held === true || isSlow(record, this.#rules.clock.nowMs()),
      recoveryPoint: record.recoveryPoint,
      ...(record.response && { response: record.response }),
    }
  }

  crash(): void {
    this.generation += 1
    for (const record of this.#records.values()) {
      delete record.held
      delete record.slow
    }
    for (const wake of this.#sleepers) wake()
  }

  forget(key?: string): void {
    for (const [slot, record] of this.#records) if (key === undefined || key === record.key) this.#records.delete(slot)
  }

  reset(): void {
    this.crash()
    this.#records.clear()
    this.#idsGiven = 0
  }
}

/**
 * Whether a `slowConflict` fault still makes the server report a finished write as in progress. That ends when the
 * fault's `attempts` or `ms` limit is reached.
 */
function isSlow(record: KeyRecord | undefined, nowMs: number): boolean {
  if (!record?.slow) return false
  if (record.slow.attemptsLeft > 0 && nowMs < record.slow.untilAtMs) return true
  delete record.slow
  record.recoveryPoint = 'finished'
  return false
}
