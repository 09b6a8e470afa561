/** The rules that choose an entry's next action, in order of precedence. */
import { expect, test } from 'vitest'
import type { JournalEntry } from '../../../src/core/model/entry/entry.ts'
import { decideNextAction } from '../../../src/core/model/decisions/next-action.ts'
import type { Situation } from '../../../src/core/model/decisions/next-action.ts'
import { after, began, canceled, HOUR_MS, newEntry, NAMED_AT_MS, responded } from './fixtures.ts'

const NOW_MS = NAMED_AT_MS + 60_000
/** A situation in which nothing prevents the next attempt. */
const ready: Situation = {
  nowMs: NOW_MS,
  owner: 'process-1#1',
  canTakeLease: false,
  supports: { kind: true, dialect: true },
  deduplicatesById: false,
  otherRevisions: [],
  waitMs: 0,
  hasBudget: true,
  isOnline: true,
  credentials: 'available',
}

const pending = newEntry()
/** An attempt is in flight, and this client holds the lease. */
const sending = after(newEntry(), began)
const tried = after(sending, responded(1, 'unclear'))
const heldBack = (reason: 'offline' | 'other-login' | 'no-credentials'): JournalEntry =>
  after(newEntry(), { kind: 'held', reason, nextAttemptAtMs: 0 })
const second = newEntry({ revision: 2 })
const paid = after(newEntry({ revision: 2 }), began, responded(1, 'succeeded'))
const contradicted = after(
  newEntry({ revision: 2 }),
  began,
  responded(1, 'refused behind the key'),
  responded(1, 'succeeded'),
)
const keyless = newEntry({ keyed: false })
const old = (changes: Parameters<typeof newEntry>[0] = {}): JournalEntry =>
  newEntry({ sendBeforeAtMs: null, ...changes })

const DAY_LATER = { nowMs: NAMED_AT_MS + 24 * HOUR_MS }
const stop = { kind: 'stop' }
const send = { kind: 'send' }
const change = (event: object) => ({ kind: 'change', event })
const wait = (until: string) => ({ kind: 'wait', until })

test.each<[what: string, entry: JournalEntry, at: Partial<Situation>, move: object]>([
  ['sends a new entry', pending, {}, send],
  ['retries after a lost response', tried, {}, send],
  ['does nothing with a final entry', after(newEntry(), canceled()), {}, stop],
  [
    'corrects the entry’s times after the clock was set back',
    pending,
    { nowMs: NAMED_AT_MS - HOUR_MS },
    change({ kind: 'clock-checked' }),
  ],

  ['waits while another client holds the lease', sending, { owner: 'process-2#1' }, wait('unleased')],
  ['takes over the lease of a dead client', sending, { owner: 'process-2#1', canTakeLease: true }, send],
  ['does nothing while another revision is contradicted', pending, { otherRevisions: [contradicted] }, stop],

  [
    'cancels an unsent entry after another revision succeeded',
    pending,
    { otherRevisions: [paid] },
    change({ kind: 'canceled', by: 'superseded' }),
  ],
  [
    'stops retrying after another revision succeeded',
    tried,
    { otherRevisions: [paid] },
    change({ kind: 'ended', reason: 'superseded' }),
  ],
  ['sends although a later revision is open', pending, { otherRevisions: [second] }, send],
  [
    'cancels for a later revision if the server deduplicates by operation ID',
    pending,
    { otherRevisions: [second], deduplicatesById: true },
    change({ kind: 'canceled', by: 'superseded' }),
  ],
  [
    'sends despite an open earlier revision if the server deduplicates by operation ID',
    second,
    { otherRevisions: [pending], deduplicatesById: true },
    send,
  ],

  [
    'cancels an unsent entry after its send deadline',
    pending,
    { nowMs: NAMED_AT_MS + 2 * HOUR_MS },
    change({ kind: 'canceled', by: 'send-before' }),
  ],
  [
    'cancels an event that is too old for the server',
    old({ acceptUntilAtMs: NAMED_AT_MS }),
    {},
    change({ kind: 'canceled', by: 'too-late' }),
  ],
  ['stops after the idempotency key has expired', old(), DAY_LATER, change({ kind: 'ended', reason: 'window-over' })],
  [
    'stops with may-predate-journal if only a lost journal may have sent the expired key',
    old({ mayPredateJournal: true }),
    DAY_LATER,
    change({ kind: 'ended', reason: 'may-predate-journal' }),
  ],
  [
    'stops with window-over if this journal has also sent the expired key',
    after(old({ mayPredateJournal: true }), began, responded(1, 'unclear')),
    DAY_LATER,
    change({ kind: 'ended', reason: 'window-over' }),
  ],
  [
    'stops if the client lacks the entry’s dialect',
    pending,
    { supports: { kind: true, dialect: false } },
    change({ kind: 'ended', reason: 'dialect-missing' }),
  ],
  ['sends a write without an idempotency key once', keyless, {}, send],
  [
    'never resends a write without an idempotency key',
    after(keyless, began),
    {},
    change({ kind: 'ended', reason: 'takes-no-key' }),
  ],

  ['leaves an entry of an unknown kind alone', pending, { supports: { kind: false, dialect: true } }, stop],
  ['does nothing if no caller allows another attempt', pending, { hasBudget: false }, stop],
  ['waits until the next attempt is due', pending, { waitMs: 10 }, wait('due')],
  [
    'holds the entry when the device goes offline',
    pending,
    { isOnline: false },
    change({ kind: 'held', reason: 'offline', nextAttemptAtMs: NOW_MS }),
  ],
  ['waits for the network while the entry is held offline', heldBack('offline'), { isOnline: false }, wait('online')],
  ['asks for credentials before sending', pending, { credentials: undefined }, { kind: 'get-credentials' }],
  [
    'holds the entry while another user is signed in',
    pending,
    { credentials: 'other-login' },
    change({ kind: 'held', reason: 'other-login', nextAttemptAtMs: NOW_MS }),
  ],
  [
    'does not hold an entry twice for another signed-in user',
    heldBack('other-login'),
    { credentials: 'other-login' },
    stop,
  ],
])('%s', (_what, entry, situation, move) => {
  expect(decideNextAction(entry, { ...ready, ...situation })).toEqual(move)
})
