/**
 * The journal's SQL statements, and the conversion of entries to rows. Each write handles many entries in a single
 * statement, which is its own transaction, so a pooler can send it to any connection. query-scheduler.ts decides when a
 * statement runs.
 */
import { MAX_PAGE_LENGTH } from '../../../core/journal/store.ts'
import { NIL, parse } from 'uuid'
import { getNextCheckAtMs, isDeliverable } from '../../../core/model/entry/entry.ts'
import type { JournalEntry } from '../../../core/model/entry/entry.ts'
import { hashToUuid } from '../../../core/model/operation/key.ts'
import { encodeEntry } from '../../../core/journal/codec.ts'
import { IS_DELIVERABLE, IS_PRUNABLE, IS_WAITING } from './schema.ts'
import type { TableNames } from './schema.ts'
import { HAS_MARK } from '../transaction/transaction-mark.ts'
import { getPrunableFromMs } from '../../../core/journal/store.ts'
import type { Seen } from '../../../core/journal/store.ts'

/** The UUID v5 namespace for the hashed lookup columns. The hashes are stored, so it must never change. */
const NAMESPACE = parse('0a4c0c0e-5f0b-5d5c-9a43-4a1c1b7f6a52')

/** Caches digests: the same scope and subject recur in every insert, and a key recurs when its receipt is stored. */
const digestCache = new Map<string, string>()
const MAX_CACHED_DIGESTS = 1000

/** Hashes strings to a UUID v5. A collision is as unlikely as one between two of our idempotency keys. */
function digestParts(parts: readonly string[]): string {
  const text = JSON.stringify(parts)
  const digest = digestCache.get(text) ?? hashToUuid(text, NAMESPACE)
  if (digestCache.size >= MAX_CACHED_DIGESTS) digestCache.clear()
  digestCache.set(text, digest)
  return digest
}

export function toKeyId({ endpoint, key }: { readonly endpoint: string; readonly key: string }): string {
  return digestParts(['key', endpoint, key])
}

export function toNameId(identity: {
  readonly scope: string
  readonly kind: string
  readonly operationId: string
}): string {
  return digestParts(['name', identity.scope, identity.kind, identity.operationId])
}

export function toPlaceId({ endpoint, scope }: { readonly endpoint: string; readonly scope: string }): string {
  return digestParts(['place', endpoint, scope])
}

export function toKindId(kind: string): string {
  return digestParts(['kind', kind])
}

/**
 * Formats the entries that the caller of `insert` has read as a sorted list of `keyId:version`. The insert statement
 * builds the same string from the stored rows, and only inserts if the two match.
 */
export function formatSeen(seen: readonly Seen[]): string {
  return seen
    .map((entry) => `${toKeyId(entry)}:${entry.version}`)
    .toSorted()
    .join(',')
}

export type Value = string | number | boolean | null

const COLUMN_TYPES = {
  key_id: 'uuid',
  name_id: 'uuid',
  subject_id: 'uuid',
  place_id: 'uuid',
  endpoint: 'text',
  key: 'text',
  version: 'int8',
  scope: 'text',
  kind: 'text',
  subject: 'text',
  operation_id: 'text',
  state: 'text',
  named_at_ms: 'float8',
  planned_at_ms: 'float8',
  not_before_ms: 'float8',
  held_by: 'text',
  held_until_ms: 'float8',
  entry: 'text',
  prunable_from_ms: 'float8',
  is_lean: 'bool',
} as const

type Column = keyof typeof COLUMN_TYPES
export type Row = Readonly<Record<Column, Value>> & { readonly entry: string; readonly key_id: string }

/** The columns that an update writes, preceded by `key_id`, which identifies the row. */
const MUTABLE_COLUMNS = [
  'key_id',
  'version',
  'state',
  'planned_at_ms',
  'not_before_ms',
  'held_by',
  'held_until_ms',
  'entry',
  'prunable_from_ms',
  'is_lean',
] as const
export type Change = Pick<Row, (typeof MUTABLE_COLUMNS)[number]>
const ALL_COLUMNS = Object.keys(COLUMN_TYPES) as Column[]
/** The columns needed to decode an entry: the encoded entry, and the columns that must match it. */
export const STORED_COLUMNS = [
  'entry',
  'endpoint',
  'key',
  'version',
  'state',
  'scope',
  'kind',
  'subject',
  'operation_id',
] as const

/**
 * The stored columns for a page in this order. `entry` is `NULL` once the page is full; see `decodeRowPage`.
 * `octet_length` does not read a long value.
 */
export function buildPageColumns(order: string): string {
  const before = `sum(octet_length(entry)) OVER (ORDER BY ${order} ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING)`
  const entry = `CASE WHEN coalesce(${before}, 0) < ${MAX_PAGE_LENGTH} THEN entry END AS entry`
  return STORED_COLUMNS.map((name) => (name === 'entry' ? entry : name)).join(', ')
}

export function toRow(entry: JournalEntry): Row {
  const { endpoint, key, scope, kind, subject, operationId, namedAtMs } = entry
  return {
    name_id: toNameId(entry),
    subject_id: subject === null ? NIL : digestParts(['subject', subject]),
    place_id: toPlaceId(entry),
    endpoint,
    key,
    scope,
    kind,
    subject,
    operation_id: operationId,
    named_at_ms: namedAtMs,
    ...toChange(entry),
  }
}

export function toChange(entry: JournalEntry): Change {
  const isToSend = isDeliverable(entry)
  return {
    key_id: toKeyId(entry),
    version: entry.version,
    state: entry.state,
    planned_at_ms: isToSend ? getNextCheckAtMs(entry) : null,
    not_before_ms: isToSend ? entry.notBeforeMs : null,
    held_by: entry.claim?.owner ?? null,
    held_until_ms: entry.claim?.untilMs ?? null,
    entry: encodeEntry(entry),
    prunable_from_ms: getPrunableFromMs(entry),
    is_lean: entry.request.body === null,
  }
}

/** Transposes rows into one array per column, for `unnest`. */
export function toColumnArrays(rows: readonly Row[], columns: readonly Column[] = ALL_COLUMNS): Value[][] {
  return columns.map((column) => rows.map((row) => row[column]))
}

export const toChangeArrays = (rows: readonly Change[]): Value[][] =>
  MUTABLE_COLUMNS.map((column) => rows.map((row) => row[column]))

/** A write's values start at `$2`, after the parameter of {@link buildSetup}. */
const FIRST_VALUE = 2

/** `unnest($2::uuid[], …) WITH ORDINALITY AS i(key_id, …, n)` */
function unnest(columns: readonly Column[], more: readonly string[] = []): string {
  const lists = columns.map((column, index) => `$${FIRST_VALUE + index}::${COLUMN_TYPES[column]}[]`)
  const others = more.map((_, index) => `$${FIRST_VALUE + columns.length + index}::text[]`)
  return `unnest(${[...lists, ...others].join(', ')}) WITH ORDINALITY AS i(${[...columns, ...more, 'n'].join(', ')})`
}

/** The server's current time in Unix milliseconds. */
export const NOW_MS = "(date_part('epoch', clock_timestamp()) * 1000)"
const PRUNE_ORDER = 'm.kind, m.is_lean, m.prunable_from_ms, m.id'
const DURABLE_MODES = "('on', 'remote_apply')"
const WAIT_FOR_DISK = `set_config('synchronous_commit',
  CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true)`
const LIMIT_LOCKS = "set_config('lock_timeout', $1::text, true)"

/**
 * Sets two options for the statement's own transaction, before the rest of it runs. The commit waits for the disk
 * regardless of the session's setting. Lock waits are limited, because they hold up the whole batch.
 */
const SETUP_CTE = `setup AS MATERIALIZED (SELECT ${WAIT_FOR_DISK} AS synchronous, ${LIMIT_LOCKS} AS lock_timeout)`
export const SETUP_CONDITION: string = `${WAIT_FOR_DISK} IN ${DURABLE_MODES} AND ${LIMIT_LOCKS} IS NOT NULL`
const IS_SET_UP = `EXISTS (SELECT FROM setup WHERE synchronous IN ${DURABLE_MODES})`

/**
 * Returns the SQL fragments that set `synchronous_commit` and `lock_timeout`. Inside a caller's transaction
 * (`ownsTransaction` is `false`) they set nothing, so that the caller's settings apply, and `$1` is the transaction's
 * mark instead of the lock timeout.
 */
const buildSetup = (ownsTransaction: boolean): { setup: string; isSetUp: string; synchronous: string } =>
  ownsTransaction
    ? { setup: `${SETUP_CTE},`, isSetUp: IS_SET_UP, synchronous: '(SELECT synchronous FROM setup)' }
    : { setup: `setup AS (SELECT WHERE ${HAS_MARK}),`, isSetUp: 'EXISTS (SELECT FROM setup)', synchronous: 'NULL' }

/**
 * In the writes (`insert` to `confirm`), `$1` is the lock timeout, or the transaction's mark if they run in the
 * caller's transaction (transaction-mark.ts). A name ID is the hash of an operation's scope, kind and ID. A place ID is
 * the hash of an endpoint and a scope.
 */
export interface Statements {
  readonly insert: string
  readonly replace: string
  readonly insertOne: string
  readonly replaceOne: string
  readonly remove: string
  readonly confirm: string
  readonly get: string
  readonly getByKey: string
  readonly history: string
  /** The entries that inserts conflict with. Takes arrays of key IDs, name IDs and subject IDs. */
  readonly found: string
  readonly getFromPrimary: string
  readonly historyFromPrimary: string
  /** One page of the entries to send. Takes the place ID, the row ID to continue after, and the row limit. */
  readonly deliverable: string
  /** Counts the open entries by endpoint, scope and state. */
  readonly count: string
  readonly knowsSince: string
  /**
   * One page of the entries that are due for pruning.
   *
   * - `$1`: the place ID
   * - `$2`: the cutoff time for removing request bodies
   * - `$3`, `$4`: kinds, and each kind's cutoff time for removing whole entries
   * - `$5` to `$8`: `kind`, `is_lean`, `prunable_from_ms` and `id` of the previous page's last row
   * - `$9`: the row limit
   */
  readonly prunable: string
  readonly prunableScopes: string
  /**
   * Leases entries that are due, and returns them.
   *
   * - `$1`, `$2`: the place ID, and the row ID to continue after
   * - `$3`: the kinds that this worker can deliver
   * - `$4`: which entries count as due (`Taking.due`)
   * - `$5`: the owners whose leases may be taken before they expire: this worker and dead ones
   * - `$6`: the row limit
   * - `$7`, `$8`: the new lease's owner, and its duration in milliseconds
   * - `$9`: entries created before this time are skipped
   */
  readonly take: string
  /**
   * Summarizes the entries that are still to be sent. Takes the place ID, this worker's kinds and its owner name.
   *
   * - `strange`: the number of entries of other kinds
   * - `next_at_ms`: the earliest time at which an entry of this worker's kinds is both due and not leased
   * - `holders`: the other owners that have an unexpired lease
   */
  readonly left: string
  readonly dueScopes: string
}

/**
 * Builds the statements. A batch write returns one row: the `synchronous_commit` setting in `synchronous`, the server's
 * time in `now_ms`, and the key IDs of the written entries in `keys`. Instead of `keys`, `remove` returns `done`, the
 * batch positions of the calls that succeeded.
 *
 * @param options.ownsTransaction `true` if each statement is its own transaction, `false` if they run in the
 *   caller's transaction
 */
export function buildStatements(
  { entries, meta }: TableNames,
  { ownsTransaction }: { ownsTransaction: boolean },
): Statements {
  const { setup, isSetUp, synchronous } = buildSetup(ownsTransaction)
  const selectResult = (list: string): string => `SELECT ${synchronous} AS synchronous, ${NOW_MS} AS now_ms, ${list}`
  const toPlaceholder = (column: Column, columns: readonly Column[]): string =>
    `$${columns.indexOf(column) + FIRST_VALUE}::${COLUMN_TYPES[column]}`
  const insertParam = (column: Column): string => toPlaceholder(column, ALL_COLUMNS)
  const replaceParam = (column: Column): string => toPlaceholder(column, MUTABLE_COLUMNS)

  const setupCondition = ownsTransaction ? SETUP_CONDITION : HAS_MARK
  const stored = joinColumns(STORED_COLUMNS, 'e.')
  const updatedColumns = MUTABLE_COLUMNS.filter((column) => column !== 'key_id')
  const insertValues = ALL_COLUMNS.map(insertParam).join(', ')
  const assignments = updatedColumns.map((column) => `${column} = ${replaceParam(column)}`).join(', ')

  // Caches and routers take a statement with this prefix for a write, and pass it to the primary. It changes nothing.
  const asWrite = `WITH unchanged AS (UPDATE ${entries} SET version = version WHERE false)`
  const countWhere = (states: string): string =>
    `SELECT endpoint, scope, state, count(*)::int AS count FROM ${entries} WHERE ${states} GROUP BY endpoint, scope, state`
  const canLease = (now: string, owners: string): string =>
    `(held_until_ms IS NULL OR held_until_ms <= ${now} OR held_by = ANY(${owners}))`
  const isDue = (now: string, due: string): string =>
    `CASE ${due} WHEN 'any' THEN true WHEN 'planned' THEN planned_at_ms <= ${now} ELSE not_before_ms <= ${now} END`

  return {
    // Locks the entries of the same operation or key, so that they cannot change before the insert. Rows that do not
    // exist yet cannot be locked. But two concurrent first inserts have the same `nth` or key, so a unique index stops
    // one of them.
    //
    // `n` is an input row's position in the batch. For each input row, `there.what` lists the locked entries in the
    // format of `formatSeen`, and `there.last` is the operation's highest `nth` so far.
    insert: `WITH ${setup}
      input AS MATERIALIZED (SELECT * FROM ${unnest(ALL_COLUMNS, ['seen'])} WHERE ${isSetUp}),
      ids AS MATERIALIZED (
        SELECT i.n, e.id FROM input i JOIN ${entries} e ON e.key_id = i.key_id
        UNION
        SELECT i.n, e.id FROM input i JOIN ${entries} e ON e.name_id = i.name_id AND e.subject_id = i.subject_id),
      held AS MATERIALIZED (
        SELECT ids.n, e.key_id, e.version, e.nth, e.name_id, e.subject_id
        FROM ids JOIN ${entries} e ON e.id = ids.id ORDER BY e.id FOR UPDATE OF e),
      there AS MATERIALIZED (
        SELECT i.n, string_agg(h.key_id::text || ':' || h.version::text, ',' ORDER BY h.key_id::text COLLATE "C") AS what,
          max(h.nth) FILTER (WHERE h.name_id = i.name_id AND h.subject_id = i.subject_id) AS last
        FROM input i JOIN held h ON h.n = i.n GROUP BY i.n),
      done AS (
        INSERT INTO ${entries} (nth, ${joinColumns(ALL_COLUMNS)})
        SELECT coalesce(t.last, 0) + 1, ${joinColumns(ALL_COLUMNS, 'i.')}
        FROM input i LEFT JOIN there t ON t.n = i.n WHERE coalesce(t.what, '') = i.seen ORDER BY i.n
        ON CONFLICT DO NOTHING RETURNING key_id)
      ${selectResult("(SELECT string_agg(key_id::text, ',') FROM done) AS keys")}`,

    replace: `WITH ${setup}
      input AS MATERIALIZED (SELECT * FROM ${unnest(MUTABLE_COLUMNS)} WHERE ${isSetUp}),
      done AS (
        UPDATE ${entries} e SET (${joinColumns(updatedColumns)}) = ROW(${joinColumns(updatedColumns, 'i.')})
        FROM input i WHERE e.key_id = i.key_id AND e.version = i.version - 1 RETURNING e.key_id)
      ${selectResult("(SELECT string_agg(key_id::text, ',') FROM done) AS keys")}`,

    // Fast paths for a single entry, because planning the two statements above takes longer than writing a row.
    // `insertOne` is only for an operation that has no entries yet. If a fast path writes nothing, it returns no row,
    // and the caller falls back to the batch statement.
    insertOne: `INSERT INTO ${entries} (nth, ${joinColumns(ALL_COLUMNS)}) SELECT 1, ${insertValues}
      WHERE ${setupCondition}
        AND NOT EXISTS (SELECT FROM ${entries} WHERE name_id = ${insertParam('name_id')} AND subject_id = ${insertParam('subject_id')})
      ON CONFLICT DO NOTHING RETURNING ${NOW_MS} AS now_ms`,
    replaceOne: `UPDATE ${entries} SET ${assignments}
      WHERE key_id = ${replaceParam('key_id')} AND version = ${replaceParam('version')} - 1 AND ${setupCondition}
      RETURNING ${NOW_MS} AS now_ms`,

    // Takes four arrays with one item per entry: the batch position of its `remove` call (`task`), its key ID, its
    // version and its kind ID.
    //
    // A call removes all of its entries or none: `whole` lists the calls whose entries all have the expected version.
    // `noted` records the latest creation time of a removed entry of each kind, which `knowsSince` reads.
    remove: `WITH ${setup}
      input AS MATERIALIZED (
        SELECT * FROM unnest($2::int4[], $3::uuid[], $4::int8[], $5::text[])
          AS i(task, key_id, version, kind_id) WHERE ${isSetUp}),
      held AS MATERIALIZED (
        SELECT i.task, i.kind_id, e.id, e.named_at_ms FROM input i JOIN ${entries} e ON e.key_id = i.key_id AND e.version = i.version
        ORDER BY e.id FOR UPDATE OF e),
      whole AS MATERIALIZED (
        SELECT i.task FROM (SELECT task, count(*) AS count FROM input GROUP BY task) i
        JOIN (SELECT task, count(*) AS count FROM held GROUP BY task) h ON h.task = i.task AND h.count = i.count),
      gone AS (DELETE FROM ${entries} WHERE id IN (SELECT id FROM held WHERE task IN (SELECT task FROM whole))),
      noted AS (
        INSERT INTO ${meta} SELECT 'forgotten ' || kind_id, max(named_at_ms)::text FROM held
        WHERE task IN (SELECT task FROM whole) GROUP BY kind_id ORDER BY kind_id
        ON CONFLICT (name) DO UPDATE SET value = greatest(${meta}.value::float8, excluded.value::float8)::text)
      ${selectResult("(SELECT string_agg(task::text, ',') FROM whole) AS done")}`,

    // Waits until the synchronous standby has all earlier commits. A commit only waits for the standby if its
    // transaction wrote WAL (PostgreSQL, xact.c), so this statement takes a row lock, which writes WAL.
    confirm: `WITH ${setup}
      held AS MATERIALIZED (SELECT FROM ${meta} WHERE name = 'format' AND ${isSetUp} FOR KEY SHARE)
      ${selectResult('(SELECT count(*) FROM held) AS held')}`,

    get: `SELECT e.key_id::text AS for_id, ${stored} FROM unnest($1::uuid[]) AS i(key_id) JOIN ${entries} e ON e.key_id = i.key_id`,
    getFromPrimary: `${asWrite} SELECT ${stored} FROM ${entries} e WHERE key_id = $1`,
    historyFromPrimary: `${asWrite} SELECT ${stored} FROM ${entries} e WHERE name_id = $1 ORDER BY id + 0`,
    getByKey: `SELECT ${stored} FROM ${entries} e WHERE key = $1 ORDER BY id`,
    // OFFSET 0 forces one index lookup per operation. Without statistics, the planner expects each to match one row in
    // 200, and scans the whole table for a large batch.
    history: `SELECT i.name_id::text AS for_id, ${stored} FROM unnest($1::uuid[]) AS i(name_id)
      CROSS JOIN LATERAL (SELECT id, ${joinColumns(STORED_COLUMNS)} FROM ${entries} WHERE name_id = i.name_id OFFSET 0) e ORDER BY e.id`,
    found: `${asWrite} SELECT i.key_id::text AS for_id, ${stored}
      FROM unnest($1::uuid[], $2::uuid[], $3::uuid[]) AS i(key_id, name_id, subject_id)
      JOIN LATERAL (
        SELECT id FROM ${entries} WHERE key_id = i.key_id
        UNION SELECT id FROM ${entries} WHERE name_id = i.name_id AND subject_id = i.subject_id) ids ON true
      JOIN ${entries} e ON e.id = ids.id ORDER BY e.id`,
    deliverable: `SELECT id::text AS at, ${buildPageColumns('id')} FROM (SELECT id, ${stored} FROM ${entries} e
      WHERE ${IS_DELIVERABLE} AND ${buildAfterCondition('$1', '$2')} ORDER BY place_id, id LIMIT $3) e ORDER BY id`,
    count: `${countWhere(IS_DELIVERABLE)} UNION ALL ${countWhere(IS_WAITING)}`,
    knowsSince: `SELECT i.kind_id AS for_id, max(value::float8)::text AS value FROM unnest($1::text[]) AS i(kind_id)
      LEFT JOIN ${meta} ON name IN ('born_at_ms', 'forgotten ' || i.kind_id) GROUP BY i.kind_id`,

    // For each kind, reads two index ranges, ordered by settlement time:
    // entries that still have their request body, and entries that do not (`is_lean`).
    prunable: `WITH RECURSIVE kinds AS (
        (SELECT kind FROM ${entries} WHERE place_id = $1 AND ${IS_PRUNABLE} ORDER BY kind LIMIT 1)
        UNION ALL
        SELECT (SELECT e.kind FROM ${entries} e WHERE e.place_id = $1 AND ${IS_PRUNABLE} AND e.kind > kinds.kind ORDER BY e.kind LIMIT 1)
        FROM kinds WHERE kinds.kind IS NOT NULL),
      ranges AS (
        SELECT k.kind, lean.is_lean,
          greatest(CASE WHEN lean.is_lean THEN '-Infinity' ELSE $2::float8 END, coalesce(n.at_ms, '-Infinity')) AS until_ms
        FROM kinds k CROSS JOIN (VALUES (false), (true)) AS lean(is_lean)
        LEFT JOIN unnest($3::text[], $4::float8[]) AS n(kind, at_ms) ON n.kind = k.kind
        WHERE k.kind IS NOT NULL AND (k.kind, lean.is_lean) >= ($5::text, $6::bool))
      SELECT m.id::text AS at, m.is_lean::text AS is_lean, m.prunable_from_ms::text AS from_ms, ${buildPageColumns(PRUNE_ORDER)}
      FROM (SELECT m.* FROM ranges r CROSS JOIN LATERAL (
        SELECT e.id, e.is_lean, e.prunable_from_ms, ${stored} FROM ${entries} e
        WHERE e.place_id = $1 AND ${IS_PRUNABLE} AND e.kind = r.kind AND e.is_lean = r.is_lean AND e.prunable_from_ms <= r.until_ms
          AND (e.prunable_from_ms, e.id) > (
            CASE WHEN r.kind = $5::text AND r.is_lean = $6::bool THEN $7::float8 ELSE '-Infinity' END,
            CASE WHEN r.kind = $5::text AND r.is_lean = $6::bool THEN $8::int8 ELSE 0 END)
        ORDER BY e.prunable_from_ms, e.id LIMIT $9) m
      ORDER BY ${PRUNE_ORDER} LIMIT $9) m ORDER BY ${PRUNE_ORDER}`,
    // Jumps through the index from one endpoint and scope to the next, as `dueScopes` does.
    prunableScopes: `WITH RECURSIVE places AS (
        (SELECT place_id, endpoint, scope FROM ${entries} WHERE ${IS_PRUNABLE} ORDER BY place_id LIMIT 1)
        UNION ALL
        SELECT e.* FROM places p CROSS JOIN LATERAL (
          SELECT place_id, endpoint, scope FROM ${entries} WHERE ${IS_PRUNABLE} AND place_id > p.place_id ORDER BY place_id LIMIT 1) e)
      SELECT scope FROM places WHERE endpoint = $1`,
    // Losing a lease in a crash is harmless, so this commit does not wait for the disk. Locked rows are skipped.
    take: `WITH setup AS MATERIALIZED (
        SELECT set_config('synchronous_commit', 'off', true) AS synchronous, ${NOW_MS} AS now_ms),
      due AS MATERIALIZED (
        SELECT id FROM ${entries}
        WHERE ${IS_DELIVERABLE} AND ${buildAfterCondition('$1', '$2')} AND kind = ANY($3::text[])
          AND ${isDue('(SELECT now_ms FROM setup)', '$4::text')} AND ${canLease('(SELECT now_ms FROM setup)', '$5::text[]')}
          AND named_at_ms >= $9::float8
        ORDER BY place_id, id LIMIT $6 FOR UPDATE SKIP LOCKED),
      taken AS (
        UPDATE ${entries} e SET held_by = $7, held_until_ms = (SELECT now_ms FROM setup) + $8::float8
        FROM due WHERE e.id = due.id RETURNING e.id, ${stored})
      SELECT taken.id::text AS at, ${joinColumns(STORED_COLUMNS)}, (SELECT synchronous FROM setup) AS synchronous FROM taken ORDER BY taken.id`,
    left: `SELECT count(*) FILTER (WHERE kind <> ALL($2::text[]))::int AS strange,
        min(greatest(planned_at_ms, held_until_ms)) FILTER (WHERE kind = ANY($2::text[]))::text AS next_at_ms,
        array_agg(DISTINCT held_by) FILTER (WHERE held_until_ms > ${NOW_MS} AND held_by <> $3) AS holders
      FROM ${entries} WHERE ${IS_DELIVERABLE} AND ${buildAfterCondition('$1', '0')}`,
    // Finds the newest due entry of each scope. It jumps through the index from one endpoint and scope (`place_id`) to
    // the next, and reads each only back to that entry. So a long backlog costs no more than a short one
    // (https://wiki.postgresql.org/wiki/Loose_indexscan).
    dueScopes: `WITH RECURSIVE places AS (
        (SELECT place_id AS place FROM ${entries} WHERE ${IS_DELIVERABLE} ORDER BY place_id, id LIMIT 1)
        UNION ALL
        SELECT (SELECT place_id FROM ${entries} WHERE ${IS_DELIVERABLE} AND place_id > place ORDER BY place_id, id LIMIT 1)
        FROM places WHERE place IS NOT NULL)
      SELECT due.id::text AS id, due.endpoint, due.scope FROM places CROSS JOIN LATERAL (
        SELECT id, endpoint, scope FROM ${entries}
        WHERE ${IS_DELIVERABLE} AND ${buildAfterCondition('place', '0')} AND kind = ANY($1::text[]) AND planned_at_ms <= ${NOW_MS}
          AND (held_until_ms IS NULL OR held_until_ms <= ${NOW_MS}) ORDER BY place_id DESC, id DESC LIMIT 1) due`,
  }
}

/**
 * Builds a condition that means `place_id = placeId AND id > id`. It is written as a row comparison so that, with
 * `ORDER BY place_id, id`, only the partial indexes on open entries fit. With the plain form, a planner with stale
 * statistics may scan the whole table by primary key.
 */
export function buildAfterCondition(placeId: string, id: string): string {
  return `(place_id, id) > (${placeId}::uuid, ${id}::int8) AND place_id <= ${placeId}::uuid`
}

/** Joins column names with commas, and prefixes each with `alias`, such as `e.`. */
function joinColumns(columns: readonly Column[], alias = ''): string {
  return columns.map((column) => `${alias}${column}`).join(', ')
}
