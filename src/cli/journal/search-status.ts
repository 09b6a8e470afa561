/** Finds out from the journal what a search by operation ID can still do for `unknown` entries. Sends nothing. */
import {
  advance,
  ControlFinder,
  findProofObstacle,
  forEachConcurrent,
  getDoubtPeriod,
  getInternals,
  getWaitingSinceMs,
  isTooLate,
  listIdFields,
  MAX_PROOF_AGE_MS,
  mayGoOn,
} from '#internal'
import type { ProofObstacle, Side } from '#internal'
import type { JournalEntry } from 'billonce/extend'
import { createGroupClient, resolveGroupFilter, toGroupId, withClient } from '../groups.ts'
import type { Config } from '../input/config.ts'
import type { Session } from '../session.ts'

/**
 * What an empty search does to the entry, if it counts. With `collect`, the invoice decides what is charged. With `send`,
 * overtaken usage is rejected instead. That cannot be predicted, because a newer event may come at any time.
 */
export type ProofResult = 'send' | 'collect' | 'cancel' | 'reject'

export type SearchStatus = { readonly state: ProofObstacle | 'no-earlier-success' } | WaitingSearch

/** An empty search may still settle the entry. */
export interface WaitingSearch {
  /** With `unconfirmed`, the journal has both controls. It does not store why no search has used them. */
  readonly state: 'no-later-success' | 'unconfirmed'
  readonly result: ProofResult
  /** The later control has to be first sent after this time. */
  readonly sentAfterMs: number
  /** After this time, no proof counts. */
  readonly endsAtMs: number
}

type Context = Pick<Session, 'config' | 'nowMs' | 'store'>

/** An entry without an obstacle, whose controls have yet to be looked for. */
interface Question<Id> extends Omit<WaitingSearch, 'state'> {
  readonly id: Id
  /** The earlier control has to have succeeded by this time. */
  readonly settledByMs: number
}

/** Entries for which the same successes can be controls. */
interface Peers<Id> {
  readonly sample: JournalEntry
  readonly questions: Question<Id>[]
}

const CONCURRENT_SCOPES = 16

/** Without a config module, only the note of the client that has stopped the entry shows that there is a search. */
export function hasSearch(entry: JournalEntry, config: Config): boolean {
  const isSearched = [config.options.dialect ?? []]
    .flat()
    .some(
      ({ name, version, searches }) =>
        name === entry.dialect.name && version === entry.dialect.version && searches?.has(entry.kind),
    )
  const isInConfig = isSearched && entry.endpoint === (resolveGroupFilter({}, config).endpoint ?? entry.endpoint)
  return isInConfig || entry.notes?.awaitsProof === true
}

/** @returns `undefined` unless the entry is `unknown`, and is known to have a search */
export async function readSearchStatus(entry: JournalEntry, context: Context): Promise<SearchStatus | undefined> {
  const reader = new SearchStatusReader<string>(context)
  reader.add(entry.key, entry)
  return (await reader.read()).get(entry.key)
}

/** An outage can leave a million entries. So it keeps few of them, and its reads grow with their number's logarithm. */
export class SearchStatusReader<Id> {
  readonly #context: Context
  readonly #statuses = new Map<Id, SearchStatus>()
  readonly #peers = new Map<string, Peers<Id>>()

  constructor(context: Context) {
    this.#context = context
  }

  add(id: Id, entry: JournalEntry): void {
    const { config, nowMs } = this.#context
    if (entry.state !== 'unknown' || entry.contradiction || !hasSearch(entry, config)) return

    const obstacle = findProofObstacle(entry, nowMs)
    if (obstacle) return void this.#statuses.set(id, { state: obstacle })

    const peersId = JSON.stringify([toGroupId(entry), entry.kind, entry.dialect.name, listIdFields(entry)])
    const peers = this.#peers.get(peersId) ?? { sample: entry, questions: [] }
    this.#peers.set(peersId, peers)

    const { fromMs, untilMs } = getDoubtPeriod(entry, nowMs)
    const endsAtMs = getWaitingSinceMs(entry) + MAX_PROOF_AGE_MS
    const result = predictResult(entry, nowMs)
    peers.questions.push({ id, result, settledByMs: fromMs, sentAfterMs: untilMs, endsAtMs })
  }

  /** @throws {JournalUnavailableError} the journal could not be read */
  async read(): Promise<ReadonlyMap<Id, SearchStatus>> {
    await forEachConcurrent(this.#peers.values(), CONCURRENT_SCOPES, (peers) => this.#answer(peers))
    return this.#statuses
  }

  async #answer({ sample, questions }: Peers<Id>): Promise<void> {
    // Without the config module, so that none of its callbacks can run.
    const reading = createGroupClient(sample, this.#context.store, { options: {}, lookUp: undefined })

    await withClient(reading, async (client) => {
      const finder = new ControlFinder(getInternals(client).journal)
      const findLimit = (side: Side, field: 'settledByMs' | 'sentAfterMs'): Promise<number> => {
        const times = questions.map((question) => question[field])
        return findControlLimit(finder, sample, side, times)
      }
      const earliestMs = await findLimit('earlier', 'settledByMs')
      const latestMs = await findLimit('later', 'sentAfterMs')

      for (const { id, settledByMs, ...wait } of questions) {
        const state = wait.sentAfterMs > latestMs ? 'no-later-success' : 'unconfirmed'
        this.#statuses.set(id, settledByMs < earliestMs ? { state: 'no-earlier-success' } : { state, ...wait })
      }
    })
  }
}

/**
 * Finds the earliest of these times that has an earlier control, or the latest that has a later one. A control also
 * serves every time that is further from it, so this is a binary search. If no time has one, the result is infinite.
 */
async function findControlLimit(
  finder: ControlFinder,
  sample: JournalEntry,
  side: Side,
  times: readonly number[],
): Promise<number> {
  const sign = side === 'later' ? 1 : -1
  const easiestFirst = times.toSorted((a, b) => sign * (a - b))
  let limitMs = -sign * Infinity

  for (let low = 0, high = easiestFirst.length; low < high;) {
    const middle = Math.floor((low + high) / 2)
    const atMs = easiestFirst[middle] ?? 0

    if (await finder.find(sample, side, atMs)) {
      limitMs = atMs
      low = middle + 1
    } else high = middle
  }
  return limitMs
}

function predictResult(entry: JournalEntry, nowMs: number): ProofResult {
  if (entry.notes?.isCollected && mayGoOn(entry)) return 'collect'

  const evidence = { source: 'look-up', found: 'nothing', conclusive: false, atMs: nowMs } as const
  const proven = advance(entry, { kind: 'evidence', evidence, treatAs: 'proof' }, nowMs)
  if (proven.state === 'rejected') return 'reject'
  return proven.state === 'pending' && !isTooLate(proven, nowMs) ? 'send' : 'cancel'
}
