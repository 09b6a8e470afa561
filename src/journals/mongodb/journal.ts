/** `billonce/stores/mongodb`: a journal in MongoDB, on the connection that your application has. */
import { createSession, getRandomOwner } from '../remote.ts'
import type { Cursor, JournalStore, OpenCount, SqlFilter } from '../../core/journal/store.ts'
import { OPEN_STATES } from '../../core/model/entry/entry.ts'
import { Collection } from './collection.ts'
import { decodeRow, listRows, toKeyId } from './documents.ts'
import type { Row } from './documents.ts'
import { countRows, matchElements, readPage, readSuccesses, selectMatching, selectPrunable } from './reads.ts'
import { assertIntact, findOperations, openCollection, readKnownSinceMs } from './schema.ts'
import { shareRead } from './share-read.ts'
import { insertEntry, removeEntries, replaceEntry } from './writes.ts'

/**
 * Creates a journal in the collection `billonce_journal`, which the first call creates. Any number of processes can
 * share it. Whatever the connection's defaults are, a write counts once it is on the disk of a standalone server, or of a
 * majority of a replica set. Reads go to the primary.
 *
 * **Give your handlers' own writes `writeConcern: { j: true, wtimeout: 5000 }`**, or a database crash can undo a write
 * whose handler counts as done. For a replica set, see "MongoDB" in billonce/docs/production/journals.md.
 *
 * A command that fails without a response is retried for about ten seconds, and takes effect once. A call waits as long
 * for Mongoose to connect. The journal never opens or closes the connection.
 *
 * While a replica set elects a primary, calls wait, and a status can be briefly stale. Repeat a call that throws. A
 * call throws before sending if no majority can store its entry, as with an arbiter and one dead member, or if the
 * operation's entries would total more than 8 MiB.
 *
 * @param database `mongoose.connection`, or `client.db()` of a `MongoClient` whose `connect()` you have awaited
 * @throws {InvalidInputError} `database` is anything else
 * @example
 * import mongoose from 'mongoose'
 *
 * const billing = createBillingClient({ ...options, journal: mongoJournal(mongoose.connection) })
 */
export function mongoJournal(database: { collection(name: string): unknown }): JournalStore {
  const collection = new Collection(database)
  const { use, close } = createSession(shareRead(() => openCollection(collection)))
  const find = (condition: object, predicate: (row: Row) => boolean) =>
    use(async (open) => (await findOperations(open, [condition])).flatMap(listRows).filter(predicate).map(decodeRow))
  const list = (filter: SqlFilter, limit: number, after?: Cursor, direction?: -1) =>
    use(() => readPage(collection, selectMatching(filter), limit, after, direction))

  return {
    durable: true,
    get owner() {
      return getRandomOwner()
    },
    insert: (entry, seen) => use((open) => insertEntry(open, entry, seen)),
    replace: (entry) => use((open) => replaceEntry(open, entry)),
    remove: (entries) => use((open) => removeEntries(open, entries)),
    async get(endpoint, key) {
      const keyId = toKeyId({ key, endpoint })
      return (await find({ keys: keyId }, (row) => toKeyId(row) === keyId))[0]
    },
    getByKey: (key) => find({ keys: { $elemMatch: matchElements(key) } }, (row) => row.key === key),
    history: ({ operationId, kind, scope }) => find({ _id: matchElements(operationId, kind, scope) }, () => true),
    listDeliverable: ({ endpoint, scope }, limit, after) =>
      list({ endpoint, scope, states: ['pending', 'sending'] }, limit, after),
    list: (filter, limit, after) => list(filter, limit, after),
    listNewest: (filter, limit, after) => list(filter, limit, after, -1),
    listUnhandled: ({ endpoint, scope }, limit, after) => list({ endpoint, scope, unhandled: true }, limit, after),
    listSuccesses: (filter, limit) =>
      use(async (open) => {
        await open.indexSuccesses()
        return await readSuccesses(collection, filter, limit)
      }),
    listPrunable: (endpointScope, due, limit, after) =>
      use(() => readPage(collection, selectPrunable(endpointScope, due), limit, after)),
    async listPrunableScopes(endpoint, due) {
      const counts = await use(() => countRows(collection, selectPrunable({ endpoint }, due), ['scope']))
      return counts.map(({ scope }) => scope)
    },
    async countByState(filter) {
      const counts = await use(() => countRows(collection, selectMatching(filter), ['state']))
      return Object.fromEntries(counts.map(({ state, count }) => [state, count]))
    },
    async countOpen() {
      const open = selectMatching({ states: OPEN_STATES })
      return (await use(() => countRows(collection, open, ['endpoint', 'scope', 'state']))) as OpenCount[]
    },
    knowsSinceMs: (kind) => use((open) => readKnownSinceMs(open, kind)),
    assertIntact: () => use(assertIntact),
    isGone: () => use(() => Promise.resolve(false)),
    close,
  }
}
