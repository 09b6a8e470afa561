/**
 * Decides whether an empty search proves anything. A search may lag, forget, or ask the wrong account. So "nothing"
 * counts only if the same search finds two controls: a success of this journal from before the entry's first attempt, and
 * one from after its last. Time never replaces a control, because an outage can stop an index too.
 */
import type { LookUpFinding } from '../../billing-api/billing-api.ts'
import type { JournalEntry } from '../../model/entry/entry.ts'
import { canBeProven, getDoubtPeriod } from '../../model/entry/proof.ts'
import { MINUTE_MS } from '../../util/time.ts'
import type { WriteContext } from '../context.ts'
import { ControlFinder, isOnSide, listIdFields } from './control-finder.ts'
import type { Control, Side } from './control-finder.ts'
import { hasControlRow } from './rows.ts'

export type ControlCheck =
  /** A search that begins now would find any effect up to `untilMs`. */
  | { readonly kind: 'passed'; readonly untilMs: number }
  /** The entry needs a success that is first sent at or after `untilMs`. */
  | { readonly kind: 'no-later-success'; readonly untilMs: number }
  /** No proof counts for this entry, or it has no earlier success. */
  | { readonly kind: 'impossible' }
  | { readonly kind: 'not-found' }
  /** The search for a control has met an outage or a rate limit. */
  | { readonly kind: 'unavailable' }

/** The journal's answer to one question for a control. */
interface Answer {
  /** The side, and what a control must have in common with the entry. */
  readonly group: string
  readonly atMs: number
  readonly control: Control | undefined
}

const MAX_ANSWERS = 64
/** A pass may send its backlog while its look-ups run, so a success can come at any moment. */
const MISSING_FOR_MS = 2000

/** Make one for each series of look-ups. No write succeeds during an outage, so its whole backlog shares two controls. */
export class Controls {
  readonly #context: WriteContext
  #finder: ControlFinder
  #answers: Answer[] = []
  /** Whether the search has found a control, by its key. */
  readonly #isFound = new Map<string, boolean>()
  /** When what is known above gets too old, in monotonic time. */
  #expiresAtMs = 0
  #missingUntilMs = 0
  #queue: Promise<unknown> = Promise.resolve()

  constructor(context: WriteContext) {
    this.#context = context
    this.#finder = new ControlFinder(context.journal)
  }

  /** @throws {JournalUnavailableError} the journal could not be read */
  async check(entry: JournalEntry): Promise<ControlCheck> {
    if (!canBeProven(entry, this.#context.journal.clock.nowMs())) return { kind: 'impossible' }

    // One at a time, so that concurrent look-ups share their controls.
    const checking = this.#queue.then(() => this.#check(entry))
    this.#queue = checking.catch(() => {})
    return await checking
  }

  async #check(entry: JournalEntry): Promise<ControlCheck> {
    const { clock } = this.#context.journal
    const { fromMs, untilMs } = getDoubtPeriod(entry, clock.nowMs())
    if (clock.nowMs() < untilMs) return { kind: 'no-later-success', untilMs }

    this.#forgetOldAnswers()
    const later = await this.#pick(entry, 'later', untilMs)
    if (!later) return { kind: 'no-later-success', untilMs }
    const earlier = await this.#pick(entry, 'earlier', fromMs)
    if (!earlier) return { kind: 'impossible' }

    const found = await Promise.all([later, earlier].map((control) => this.#search(control)))
    if (found.includes(undefined)) return { kind: 'unavailable' }
    return found.every(Boolean) ? { kind: 'passed', untilMs } : { kind: 'not-found' }
  }

  #forgetOldAnswers(): void {
    const { journal } = this.#context
    const nowMs = journal.clock.monotonicMs()

    if (nowMs >= this.#expiresAtMs) {
      this.#expiresAtMs = nowMs + MINUTE_MS
      this.#finder = new ControlFinder(journal)
      this.#answers = []
      this.#isFound.clear()
    }
    if (nowMs >= this.#missingUntilMs) {
      this.#missingUntilMs = nowMs + MISSING_FOR_MS
      this.#answers = this.#answers.filter(({ control }) => control)
    }
  }

  async #pick(entry: JournalEntry, side: Side, atMs: number): Promise<Control | undefined> {
    const group = JSON.stringify([side, entry.kind, entry.dialect.name, listIdFields(entry)])

    // Any control that was found will do. Any other answer holds only if the journal can have no nearer control.
    const holds = ({ atMs: askedAtMs, control }: Answer): boolean => {
      if (control && !isOnSide(control, side, atMs)) return false
      return (control && this.#isFound.get(control.key)) || (side === 'later' ? atMs >= askedAtMs : atMs <= askedAtMs)
    }
    const known = this.#answers.findLast((answer) => answer.group === group && holds(answer))
    if (known) return known.control

    const control = await this.#finder.find(entry, side, atMs)
    this.#answers = [...this.#answers.slice(-MAX_ANSWERS), { group, atMs, control }]
    return control
  }

  /** @returns `undefined` if the search is unavailable. That says nothing about the control, so the next entry asks again */
  async #search({ key }: Control): Promise<boolean | undefined> {
    const { billingApi, journal } = this.#context
    const known = this.#isFound.get(key)
    if (known !== undefined) return known

    const control = await journal.get(key)
    if (control?.state !== 'succeeded') return false

    const result = await billingApi.lookUp(control, 'skip')
    if (isSearchUnavailable(result)) return undefined

    const isFound = result.found === 'unclear' && hasControlRow(control, result.rows ?? [])
    this.#isFound.set(key, isFound)
    return isFound
  }
}

/** Whether a search has got no response, a 5xx or a 429. */
export function isSearchUnavailable(finding: LookUpFinding): boolean {
  if (finding.found !== 'unclear' || finding.hasFailed === false) return false
  const { status = 503 } = finding.response ?? {}
  return status >= 500 || status === 429
}
