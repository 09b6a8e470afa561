/**
 * The facts by which `moveOf` (core/model/move.ts) decides: the callers that wait for an entry, the client that works on it, and
 * its credentials.
 */
import { InvalidInputError, refuse } from '../errors.ts'
import { isClaimedByOther, isHoldReason } from '../model/entry.ts'
import type { Claim, HoldReason, JournalEntry } from '../model/entry.ts'
import { readHeaders } from '../model/values.ts'
import type { Situation } from '../model/move.ts'
import { dialectOf, emitAbout, guarded, revisionsOf } from './context.ts'
import type { Context, StepDetails } from './context.ts'
import type { Credentials, CredentialsRequest } from './settings.ts'
import { DONE, firstOf } from '../runtime.ts'
import type { Runtime } from '../runtime.ts'

/** The situation without callers and other revisions: the entry is due, and no credentials were requested yet. */
export function plainSituationOf(context: Context, entry: JournalEntry): Situation {
  const { definitions, runtime } = context
  const dialect = dialectOf(context, entry)
  return {
    nowMs: runtime.nowMs(),
    owner: context.owner(),
    isClaimVoid: true,
    knows: { kind: definitions.has(entry.kind), dialect: dialect !== undefined },
    isTakenByName: dialect?.takesByName === true,
    others: [],
    waitMs: 0,
    isWanted: true,
    isOnline: runtime.isOnline(),
    login: undefined,
  }
}

/** The same with the other revisions, where they matter. */
export async function situationOf(
  context: Context,
  entry: JournalEntry,
  details: () => StepDetails,
): Promise<Situation> {
  const isAlone = entry.revision === 1 && !dialectOf(context, entry)?.takesByName
  const revisions = isAlone ? [] : await revisionsOf(context, entry, details)
  const others = revisions.filter((other) => other.revision !== entry.revision)
  return { ...plainSituationOf(context, entry), others }
}

/** Whether the process or tab that works on an entry is known to have ended. */
export async function isHolderGone(
  context: Context,
  entry: JournalEntry,
  details?: () => StepDetails,
): Promise<boolean> {
  const { claim } = entry
  if (!claim || !isClaimedByOther(entry, context.owner(), context.runtime.nowMs())) return false
  return await guarded(context, 'read', () => context.store.isGone(holderOf(claim)), details)
}

// ------------------------------------------------------------------------------------------------------------- callers

// A caller that leaves does not stop the delivery for the others. When no caller allows another attempt, none is made.

/** How long a caller waits for a delivery. */
export interface Patience {
  /** The most attempts. */
  readonly attempts: number
  /** Monotonic time. */
  readonly deadlineAtMs: number
  /** Ends the wait earlier. */
  readonly signal?: AbortSignal | undefined
  /**
   * `call`: waits for the outcome, even if another client that works on the entry seems to have crashed. `resume`: waits
   * for that client, for retries and for the network. `background`: waits for nothing, and comes back later.
   */
  readonly by: 'call' | 'resume' | 'background'
}

/** The result of a delivery for one caller. */
export interface Delivered {
  readonly entry: JournalEntry
  /** `false`: the receipt came, but the journal has not stored it. */
  readonly isOnRecord: boolean
  /** An attempt was made while the caller waited. */
  readonly hasSent: boolean
  /** A clear reply came while the caller waited. */
  readonly heardReceiver: boolean
}

interface Waiter extends Patience {
  /** The caller allows attempts until the delivery has made this many. */
  readonly attemptsUntil: number
}

export class Waiters {
  /** Callers that have ever joined. */
  arrivals = 0
  readonly #waiters = new Set<Waiter>()
  readonly #runtime: Runtime
  readonly #closing: AbortSignal
  /** Created when it is first needed; few calls need it. */
  #nudge: AbortController | undefined

  constructor(runtime: Runtime, closing: AbortSignal) {
    this.#runtime = runtime
    this.#closing = closing
  }

  /** Fires when a caller joins or leaves, so that waits are checked again. Each signal fires once. */
  get nudge(): AbortSignal {
    this.#nudge ??= new AbortController()
    return this.#nudge.signal
  }

  nudgeAll = (): void => {
    const nudge = this.#nudge
    this.#nudge = undefined
    nudge?.abort(DONE)
  }

  /** Whether any caller still waits. */
  get isWanted(): boolean {
    return this.#has(() => true)
  }

  get isAnyPatient(): boolean {
    return this.#has(({ by }) => by !== 'background')
  }

  get isAnyCall(): boolean {
    return this.#has(({ by }) => by === 'call')
  }

  /** Whether any caller allows another attempt after a wait. */
  allows(attemptsMade: number, waitMs: number): boolean {
    const nowMs = this.#runtime.monotonicMs()
    return this.#has(
      (waiter) =>
        attemptsMade < waiter.attemptsUntil &&
        (waitMs <= 0 || waiter.by !== 'background') &&
        nowMs + Math.max(0, waitMs) < waiter.deadlineAtMs,
    )
  }

  /**
   * Waits until the delivery is done, the deadline passes or the signal fires.
   *
   * @throws the error of the delivery
   */
  async wait(done: Promise<void>, patience: Patience, attemptsMade: number): Promise<void> {
    const waiter: Waiter = { ...patience, attemptsUntil: attemptsMade + patience.attempts }
    this.arrivals += 1
    this.#waiters.add(waiter)
    this.nudgeAll()
    try {
      await firstOf(this.#runtime, done, patience.deadlineAtMs, patience.signal)
    } finally {
      this.#waiters.delete(waiter)
      this.nudgeAll()
    }
  }

  /** Asks only callers whose signal has not fired and whose deadline has not passed. */
  #has(isWanted: (waiter: Waiter) => boolean): boolean {
    if (this.#closing.aborted) return false
    const nowMs = this.#runtime.monotonicMs()
    for (const waiter of this.#waiters) {
      if (!waiter.signal?.aborted && nowMs < waiter.deadlineAtMs && isWanted(waiter)) return true
    }
    return false
  }
}

// -------------------------------------------------------------------------------------------------------------- claims

// A claim marks which client works on an entry, so that others do not send it too. Claims only save traffic: a second
// sender is harmless, because it sends the same key and the same body.

/** Browsers delay the timers of a hidden tab by up to a minute. Such a tab must not lose its claim. */
const SLACK_MS = 60_000

/** How long a claim lasts: one attempt and a while longer. */
export function leaseMs(context: Context): number {
  return context.settings.policy.attemptTimeoutMs + SLACK_MS
}

/** A claim of this client for an attempt that begins at `atMs`. */
export function claimFrom(context: Context, atMs: number): Claim {
  return { owner: context.owner(), untilMs: atMs + leaseMs(context) }
}

/** The process or tab that holds a claim, without the number of the client in it. */
export function holderOf(claim: Claim): string {
  return claim.owner.slice(0, claim.owner.lastIndexOf('#'))
}

// --------------------------------------------------------------------------------------------------------- credentials

// They are asked for before each attempt, and never stored. Their scope must be the entry's, so that nobody pays
// another's bill.

/** Timeout of the user's `credentials` function. */
const LONGEST_MS = 10_000

export type AtHand = { readonly headers: Readonly<Record<string, string>> } | { readonly held: HoldReason }

/** Asks for the credentials of an entry's next attempt; resolves in bounded time and never rejects. */
export async function credentialsFor(context: Context, entry: JournalEntry): Promise<AtHand> {
  const { settings, runtime } = context
  const previousStatus = entry.attempts.at(-1)?.status
  const request: CredentialsRequest = {
    scope: entry.scope,
    attempt: entry.attemptsBegun + 1,
    ...(previousStatus === undefined ? {} : { previousStatus }),
  }
  const asked = (async (): Promise<AtHand> => {
    const { scope, headers } = Object(await settings.credentials(request)) as Partial<Credentials>
    if (scope === undefined) refuse('credentials', 'must return { scope, headers }')
    if (scope !== request.scope) return { held: 'other-login' }
    return { headers: readHeaders(headers, entry.request.keyHeader.name, 'credentials') }
  })()
  try {
    // Fixed credentials need no timeout.
    if (settings.hasFixedCredentials) return await asked
    const inTime = await firstOf(runtime, asked, runtime.monotonicMs() + LONGEST_MS, undefined)
    return inTime ?? refuse('credentials', 'did not answer within 10 s')
  } catch (error) {
    faults.set(context, faultOf('credentials', error))
    return { held: 'no-credentials' }
  }
}

/** The fault of a function that the user gave. A foreign error may quote a secret, so only its name is kept. */
export function faultOf(name: string, error: unknown): string {
  return error instanceof InvalidInputError ? error.message : `${name} threw: ${Object(error).name}.`
}

/** Why a client had no credentials the last time. */
const faults = new WeakMap<Context, string>()

/** Why an entry has no credentials, as far as this client knows. Never holds a secret. */
export function loginHint(context: Context, entry: JournalEntry): string | undefined {
  return 'reason' in entry && entry.reason === 'no-credentials' ? faults.get(context) : undefined
}

/** Emits that an entry is held, if it is. */
export function tellHeld(context: Context, entry: JournalEntry): void {
  if ('reason' in entry && isHoldReason(entry.reason)) {
    const hint = loginHint(context, entry)
    emitAbout(context, entry, { type: 'held', reason: entry.reason, hint })
  }
}
