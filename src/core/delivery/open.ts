/**
 * Opens the entry of a call: finds the one under its name, or stores a new one before anything is sent. If the
 * credentials are at hand, one commit creates the entry and begins its first attempt.
 */
import type { Dialect } from '../receiver/dialect.ts'
import { BackpressureError, OperationConflictError, refuse, RevisionRefusedError } from '../errors.ts'
import { advance, isDeliverable, newEntry } from '../model/entry.ts'
import type { DeliverableEntry, EntryDraft, EntryEvent, JournalEntry, Names, StoredRequest } from '../model/entry.ts'
import { keyOf, missingIn, spellingsOf } from '../model/key.ts'
import type { IdempotencyKey, OperationId, OperationName } from '../model/key.ts'
import { moveOf, openingOf } from '../model/move.ts'
import type { Opening, Wanted } from '../model/move.ts'
import { expectedOf, readEncoded, readPath } from '../model/operation.ts'
import type { AnyWriteDefinition, Operation } from '../model/operation.ts'
import type { Seen } from '../journal/store.ts'
import { emitAbout, emitChange, guarded, tryChange, tryInsert } from './context.ts'
import type { Context } from './context.ts'
import type { Prepared } from './delivery.ts'
import { keyWindowMs, windowMarginMs } from './schedule.ts'
import { claimFrom, credentialsFor, plainSituationOf, tellHeld } from './callers.ts'
import { firstOf } from '../runtime.ts'

/** A call with checked options and parameters. */
export interface Call {
  readonly definition: AnyWriteDefinition
  readonly operation: Operation
  readonly operationId: OperationId
  /** When the user called. The machine may sleep for days before the journal answers. */
  readonly calledAtMs: () => number
  readonly names: Names
  readonly revision: number | undefined
  readonly idempotencyKey: IdempotencyKey | undefined
  readonly eventAtMs: number | undefined
  readonly volatileFields: readonly string[]
  readonly sendBeforeMs: number | undefined
  readonly reopen: boolean
  readonly background: boolean
}

export type Opened =
  /** Nothing is to be sent now. */
  | { readonly kind: 'answer'; readonly entry: JournalEntry }
  | { readonly kind: 'deliver'; readonly entry: DeliverableEntry; readonly prepared: Prepared }

/** If the credentials take longer than this, the entry is stored before they arrive. */
const AT_HAND_MS = 25

/**
 * The entries under a name. If there are none, those under its first other spelling that has some.
 *
 * @param of.subject `undefined`: any
 */
export async function historyOf(
  context: Context,
  of: { readonly kind: string; readonly operationId: string; readonly subject?: string | null | undefined },
): Promise<readonly JournalEntry[]> {
  const { endpoint, scope } = context.settings
  for (const operationId of spellingsOf(of.operationId)) {
    const all = await guarded(context, 'read', () => context.store.history({ scope, kind: of.kind, operationId }))
    for (const subject of of.subject ? spellingsOf(of.subject) : [of.subject]) {
      const named = all.filter(
        (entry) => entry.endpoint === endpoint && (subject === undefined || entry.subject === subject),
      )
      if (named.length > 0) return named
    }
  }
  return []
}

/**
 * The call under the name by which the journal knows its operation.
 *
 * @throws {InvalidInputError} the name is new and was made of a missing value
 */
async function asStored(context: Context, call: Call): Promise<Call> {
  const { definition, operation, operationId } = call
  const { fields, kind, subject } = operation
  const inId = missingIn(operationId)
  const missing = inId ?? missingIn(subject ?? '')
  if (!missing && [operationId, subject ?? ''].every((name) => spellingsOf(name).length === 1)) return call
  const [known] = await historyOf(context, { kind, operationId, subject })
  if (known) {
    const named = definition.subject ? { ...fields, [definition.subject]: known.subject } : fields
    return {
      ...call,
      operationId: known.operationId,
      operation: { ...operation, subject: known.subject, fields: named },
    }
  }
  if (missing) {
    const field = inId ? 'operationId' : (definition.subject ?? '')
    refuse(field, `contains '${missing}': a value is missing. Put a real name in quotes, as here`)
  }
  return call
}

/**
 * Opens the entry of a call.
 *
 * @throws {InvalidInputError} {@link asStored}
 * @throws {OperationConflictError} {@link openingOf}
 * @throws {RevisionRefusedError} {@link openingOf}
 * @throws {JournalUnavailableError} nothing was sent
 * @throws {BackpressureError} too many entries wait already; nothing was written
 */
export async function openEntry(context: Context, given: Call): Promise<Opened> {
  const { runtime, store, settings } = context
  const { clock } = store
  if (clock) await guarded(context, 'read', () => clock.look())
  const call = await asStored(context, given)
  const wanted = wantedOf(context, call)
  const predates = await mayPredateJournal(context, call)
  // With fixed credentials, insert without reading the journal first: most entries are new. Otherwise read first, so
  // that credentials are requested only if they are needed.
  const read = (): Promise<readonly JournalEntry[]> => guarded(context, 'read', () => store.history(wanted))
  let found = settings.hasFixedCredentials ? [] : await read()
  let isRead = !settings.hasFixedCredentials
  for (;;) {
    const opening = decide(context, found, wanted)
    switch (opening.kind) {
      case 'answer':
        emitAbout(context, opening.entry, { type: 'answered', state: opening.entry.state })
        return { kind: 'answer', entry: opening.entry }
      case 'open': {
        const isAdmitted = !call.background || (await context.backlog?.admit(context)) !== false
        if (!isAdmitted && isRead) throw tooMuch(context)
        if (!isAdmitted) {
          // The entry may exist already. Then the call is answered, however many entries wait.
          found = await read()
          isRead = true
          break
        }
        const inserted = await insert(context, call, draftOf(context, call, wanted, opening.revision, predates), found)
        if ('opened' in inserted) return inserted.opened
        if (call.background) context.backlog?.release()
        found = inserted.found
        isRead = true
        break
      }
      case 'deliver':
      case 'reopen': {
        const event: EntryEvent | undefined =
          opening.kind === 'reopen'
            ? {
                kind: 'reopened',
                wanted: draftOf(context, call, wanted, opening.entry.revision, predates, opening.entry.key),
              }
            : datedBy(call, predates)
        const entry = event ? advance(opening.entry, event, runtime.nowMs()) : opening.entry
        const { isKept } = await tryChange(context, opening.entry, entry, 'begin')
        if (isKept) {
          return isDeliverable(entry) ? { kind: 'deliver', entry, prepared: {} } : { kind: 'answer', entry }
        }
        // Another client was faster: read again.
        found = await read()
        break
      }
    }
  }
}

function tooMuch({ settings: { maxBacklog } }: Context): BackpressureError {
  return new BackpressureError(
    `${maxBacklog} operations wait already (maxBacklog). This call wrote and sent nothing; call again later.`,
    maxBacklog,
  )
}

/** Asks `openingOf`. A refusal emits an event with the names of fields, never their values. */
export function decide(context: Context, found: readonly JournalEntry[], wanted: Wanted): Opening {
  try {
    return openingOf(found, wanted, context.runtime.nowMs())
  } catch (error) {
    const isRefusal = error instanceof OperationConflictError || error instanceof RevisionRefusedError
    const entry = isRefusal ? found.find((one) => one.key === error.entry?.key) : undefined
    if (isRefusal && entry) {
      emitAbout(
        context,
        entry,
        error instanceof OperationConflictError
          ? { type: 'conflict', fields: error.fields }
          : { type: 'revision-refused', reason: error.reason },
      )
    }
    throw error
  }
}

/** The parts of a request that hold the key. */
export function keyed(body: string, key: IdempotencyKey, dialect: Dialect): Pick<StoredRequest, 'keyHeader' | 'body'> {
  return { keyHeader: dialect.keyHeader(key), body: dialect.withKey?.(body, key) ?? body }
}

/** The draft of a new entry for a call. Does not read the journal. */
export function draftFor(context: Context, call: Call): EntryDraft {
  return draftOf(context, call, wantedOf(context, call), 1, false)
}

/**
 * @throws {BackpressureError} too many entries wait already
 */
export async function admitOne(context: Context): Promise<void> {
  if ((await context.backlog?.admit(context)) === false) throw tooMuch(context)
}

/** Inserts a new entry. If the journal holds other entries than `found`, writes nothing and returns those. */
async function insert(
  context: Context,
  call: Call,
  draft: EntryDraft,
  found: readonly JournalEntry[],
): Promise<{ opened: Opened } | { found: readonly JournalEntry[] }> {
  // Background delivery must not take the entry before the call delivers it.
  const { end } = beginOpening(context, draft.key)
  let isInserted = false
  try {
    const { entry, prepared } = await withFirstAttempt(context, call, newEntry(draft, context.runtime.nowMs()))
    const seen: readonly Seen[] = found.filter((other) => other.subject === draft.subject || other.key === draft.key)
    const result = await tryInsert(context, entry, seen)
    if (!result.inserted) return { found: result.found }
    isInserted = true
    emitChange(context, undefined, entry)
    tellHeld(context, entry)
    return {
      opened: isDeliverable(entry) && prepared ? { kind: 'deliver', entry, prepared } : { kind: 'answer', entry },
    }
  } finally {
    if (!isInserted) end()
  }
}

function beginOpening(context: Context, key: string): { readonly end: () => void } {
  let settle = (): void => {}
  const ended = new Promise<void>((resolve) => {
    settle = resolve
  })
  const opening = {
    ended,
    end(): void {
      if (context.openings.get(key) === opening) context.openings.delete(key)
      settle()
    },
  }
  // If the journal is slow, another call may still be opening the same entry. Nobody must wait for that one for ever.
  context.openings.get(key)?.end()
  context.openings.set(key, opening)
  return opening
}

/**
 * The first stored version of an entry. Its first attempt has begun if `moveOf` allows it now; otherwise the entry
 * waits.
 */
async function withFirstAttempt(
  context: Context,
  call: Call,
  draft: JournalEntry,
): Promise<{ entry: JournalEntry; prepared?: Prepared }> {
  const { runtime, settings } = context
  const first = (event: EntryEvent): JournalEntry => ({ ...advance(draft, event, runtime.nowMs()), version: 1 })
  const at = plainSituationOf(context, draft)
  const move = moveOf(draft, { ...at, isOnline: at.isOnline || call.background })
  // Offline, the entry waits, and so does the call.
  if (move.kind === 'change') return { entry: first(move.event), prepared: {} }
  if (move.kind !== 'ask-for-credentials' || call.background) return { entry: draft, prepared: {} }
  const credentials = credentialsFor(context, draft)
  const login = settings.hasFixedCredentials
    ? await credentials
    : await firstOf(runtime, credentials, runtime.monotonicMs() + AT_HAND_MS, undefined)
  if (!login) return { entry: draft, prepared: { credentials } }
  // Without a login nothing can be sent now: the call returns, and the entry waits.
  if ('held' in login) return { entry: first({ kind: 'held', reason: login.held, nextAttemptAtMs: runtime.nowMs() }) }
  const claim = claimFrom(context, runtime.nowMs())
  return { entry: first({ kind: 'began', claim }), prepared: { begunWith: login.headers } }
}

function datedBy(call: Call, mayPredateJournal: boolean): EntryEvent | undefined {
  const eventAtMs = timeOf(call)
  return eventAtMs === undefined ? undefined : { kind: 'dated', eventAtMs, mayPredateJournal }
}

/** The earliest time that the call gives for its event. */
function timeOf(call: Call): number | undefined {
  const times = [call.eventAtMs, call.operation.occurredAtMs].filter((ms) => ms !== undefined)
  return times.length === 0 ? undefined : Math.min(...times)
}

function wantedOf(context: Context, call: Call): Wanted {
  const { settings } = context
  return {
    ...nameOf(context, call),
    endpoint: settings.endpoint,
    endpointNamed: settings.endpointNamed,
    revision: call.revision,
    idempotencyKey: call.idempotencyKey,
    fingerprint: call.operation.fingerprint,
    asked: call.operation.asked,
    volatileFields: call.volatileFields,
    names: namersOf(context, call.names),
    reopen: call.reopen,
    keepsRejections: settings.dialect.keepsRejections(call.operation.kind),
    isTakenByName: settings.dialect.takesByName,
  }
}

/** `shared`: another device, or the browser itself, may have sent a request that this journal does not know. */
export function namersOf({ runtime }: Context, names: Names): Wanted['names'] {
  return names === 'shared' || runtime.maySendTwice() ? 'shared' : 'own'
}

function nameOf(context: Context, call: Call): OperationName {
  const { kind, subject } = call.operation
  return { scope: context.settings.scope, kind, subject, operationId: call.operationId }
}

function draftOf(
  context: Context,
  call: Call,
  wanted: Wanted,
  revision: number,
  mayPredateJournal: boolean,
  keptKey?: IdempotencyKey,
): EntryDraft {
  const { settings } = context
  const { dialect } = settings
  const { definition, operation } = call
  const nowMs = call.calledAtMs()
  const name = nameOf(context, call)
  const key = keptKey ?? call.idempotencyKey ?? keyOf(name, revision)
  const encoded = dialect.encode(definition, operation.fields, call.operationId)
  const { body, contentType } = readEncoded(encoded)
  const eventAtMs = timeOf(call) ?? null
  const sendBeforeMs = call.sendBeforeMs ?? definition.sendBeforeMs
  const acceptanceMs = dialect.acceptanceMs?.(operation.kind, { fields: operation.fields, atMs: eventAtMs ?? nowMs })
  return {
    ...name,
    key,
    endpoint: wanted.endpoint,
    endpointNamed: wanted.endpointNamed,
    revision,
    request: {
      method: definition.method,
      path: readPath(encoded.path, 'path'),
      ...keyed(body, key, dialect),
      contentType,
      headers: dialect.headers,
    },
    fingerprint: operation.fingerprint,
    expected: expectedOf(operation.fields, dialect.repeats?.(operation.kind) ?? definition.echoes),
    volatileFields: call.volatileFields,
    dialect: { name: dialect.name, version: dialect.version },
    keyed: dialect.takesKey(operation.kind),
    longestRequestMs: Math.max(dialect.longestRequestMs, settings.policy.attemptTimeoutMs),
    namedAtMs: nowMs,
    eventAtMs,
    mayPredateJournal,
    window: {
      names: call.names,
      startAtMs: call.names === 'shared' ? Math.min(eventAtMs ?? nowMs, nowMs) : null,
      lengthMs: keyWindowMs(dialect, operation.kind),
      marginMs: windowMarginMs(dialect),
    },
    sendBeforeAtMs: sendBeforeMs === undefined ? null : nowMs + sendBeforeMs,
    acceptUntilAtMs: acceptanceMs === undefined ? null : (eventAtMs ?? nowMs) + acceptanceMs,
  }
}

/**
 * Whether the event is older than the journal. Then a journal that was deleted may have sent it. Only for shared names.
 */
async function mayPredateJournal(context: Context, call: Call): Promise<boolean> {
  const eventAtMs = timeOf(call)
  if (eventAtMs === undefined || call.names !== 'shared') return false
  // An event that is written down at once has the time of its name.
  return eventAtMs <= (await guarded(context, 'read', () => context.store.knowsSinceMs(call.operation.kind)))
}
