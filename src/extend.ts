/**
 * `billonce/extend`: types and functions for writing a custom journal or dialect. `encodeEntry` and `decodeEntry`
 * convert between an entry and the string that the built-in journals store. `billonce/testing` has the test suite that
 * a journal must pass.
 */
export { decodeEntry, encodeEntry } from './core/journal/codec.ts'
/** @internal For the command line. */
export { readText, unquoted } from './core/model/decode-text.ts'
/** @internal For the command line. */
export { cleanName } from './core/model/identifiers.ts'
/** @internal For the command line. */
export { explainReceipt } from './core/model/receipt-hints.ts'
/** @internal For the test kit. */
export { writeLog } from './core/model/logger.ts'
export type {
  InsertResult,
  JournalClock,
  JournalStore,
  ListFilter,
  NewestFilter,
  OpenCount,
  Page,
  Persistence,
  Prunable,
  Seen,
  SharedJournal,
  StateCounts,
  StorageReport,
  Taking,
} from './core/journal/store.ts'
export type { Asked, Dialect, DialectLookUp, LookedUp } from './core/billing-api/dialect.ts'
export type { Evidence, EvidenceRecord, EvidenceSource, Finding } from './core/model/evidence.ts'
export type { EvidenceRefusal, LookUpRules } from './core/model/judgement.ts'
export type {
  AcceptedEntry,
  Acknowledgment,
  Attempt,
  AttemptResult,
  CanceledEntry,
  Claim,
  Contradiction,
  EntryBase,
  EntryNotes,
  EntryState,
  HoldReason,
  JournalEntry,
  KeyWindow,
  Names,
  OpenState,
  PendingEntry,
  PendingReason,
  RejectedEntry,
  SendingEntry,
  SendingReason,
  StoredRequest,
  SucceededEntry,
  Timing,
  UnknownEntry,
  UnknownReason,
} from './core/model/entry.ts'
export type { BodyFault, HttpReply, LostReply, Reply } from './core/model/reply.ts'
export type { Unclear, Verdict } from './core/model/verdict.ts'
export type { JsonObject, JsonValue } from './core/model/json.ts'
export type { Fingerprint } from './core/model/fingerprint.ts'
