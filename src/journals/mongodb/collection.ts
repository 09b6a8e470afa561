/** Runs commands on the journal's collection: makes them durable, retries transient failures, and types the rest. */
import pRetry, { AbortError } from 'p-retry'
import { JournalUnavailableError, mustBe } from '../../core/errors.ts'
import type { JournalFault } from '../../core/errors.ts'
import { shareRead } from './share-read.ts'

const NAME = 'billonce_journal'

/** On a connection with `promoteValues: false`, versions, counts and error codes would arrive as objects. */
const BSON_OPTIONS = { promoteValues: true }
/**
 * These override the connection's defaults. With `w: 1`, a failover loses writes, and without `j`, so does a crash:
 * https://www.mongodb.com/docs/manual/reference/write-concern/
 */
const MAJORITY_CONCERN = { w: 'majority', j: true, wtimeout: 5000 }
/**
 * For a majority, MongoDB 8 only starts the disk flush, and relies on the wait for replication to cover it. A standalone
 * server has no replication, so it would confirm a write that a crash can still lose. With `w: 1`, it waits. See
 * `waitForWriteConcern` in https://github.com/mongodb/mongo/blob/master/src/mongo/db/write_concern.cpp
 *
 * Leaving `w` to the server is not safe either, because a replica set with an arbiter can default to 1.
 */
const STANDALONE_CONCERN = { ...MAJORITY_CONCERN, w: 1 }
/** A standalone server can be converted to a replica set while this process is idle, and so sees no error. */
const MAX_TOPOLOGY_AGE_MS = 60_000
/** What this reads is never rolled back: https://www.mongodb.com/docs/manual/reference/read-concern-majority/ */
const READ_OPTIONS = { ...BSON_OPTIONS, readPreference: 'primary', readConcern: { level: 'majority' } }
/** A result's first batch would otherwise end after 101 documents, and the rest would cost another command. */
const BATCH_SIZE = 10_000

/**
 * A driver retries a write only once, and never on a standalone server:
 * https://www.mongodb.com/docs/manual/core/retryable-writes/
 */
const BACKOFF = { retries: 20, minTimeout: 20, maxTimeout: 1000, maxRetryTime: 10_000, randomize: true }

/** https://www.mongodb.com/docs/manual/reference/error-codes/ */
const NAMESPACE_NOT_FOUND = 26
const NOT_A_REPLICA_SET = 123
const DUPLICATE_KEY = 11_000

interface Failure {
  readonly codes: readonly unknown[]
  /** For errors that have no code of their own. */
  readonly pattern?: RegExp
  readonly fault: JournalFault
  readonly message: string
}

/** The collection may hold entries whatever is wrong with it, so no message advises starting with an empty one. */
export const SEE_REPAIR = 'Stop every process, and follow "Repair a journal" in billonce/docs/production/runbooks.md.'

export const TOO_LARGE = "The operation's entries are too large for one MongoDB document. Send a smaller body."

/** The failures that a retry would meet again. The first that matches wins. */
const FINAL_FAILURES: readonly Failure[] = [
  {
    codes: [14_031],
    pattern: /over your space quota/,
    fault: 'full',
    message: `The database is full. Raise its quota, or free some space, but keep the documents of ${NAME}.`,
  },
  {
    codes: [13, 18],
    pattern: /bad auth|is not allowed to do action/,
    fault: 'unavailable',
    message: "MongoDB denied access. Check the connection's credentials. Writing needs the role readWrite.",
  },
  { codes: [10_334, 17_419, 'ERR_OUT_OF_RANGE'], fault: 'unavailable', message: TOO_LARGE },
  {
    codes: [],
    pattern: /hint provided does not correspond/,
    fault: 'damaged',
    message: `An index of ${NAME} is missing. The collection may have been renamed or dropped. ${SEE_REPAIR}`,
  },
  {
    // From creating the indexes: one of that name exists, the collection is a view, or it has other documents.
    codes: [85, 86, 166, DUPLICATE_KEY],
    fault: 'foreign',
    message: `${NAME} has indexes or documents that are not a journal's. ${SEE_REPAIR}`,
  },
  {
    // CannotCreateIndex, CommandNotSupported and NotImplemented. A sharded collection cannot have our unique index:
    // https://www.mongodb.com/docs/manual/core/index-unique/#sharded-clusters-and-unique-indexes
    codes: [67, 115, 238],
    fault: 'foreign',
    message: `The server does not support an index or a command of the journal. Either ${NAME} is sharded, or the server is not MongoDB itself. Use an unsharded collection on MongoDB, or another journal, and copy any existing entries there first.`,
  },
]

export interface Index {
  readonly name: string
  readonly collation?: object
}

/** What we use of the driver. It is the same from version 3.7 on. */
interface DriverCollection {
  aggregate(pipeline: readonly object[], options: object): { toArray(): Promise<unknown[]> }
  listIndexes(options: object): { toArray(): Promise<Index[]> }
  createIndexes(indexes: readonly Index[], options: object): Promise<unknown>
  insertOne(document: object, options: object): Promise<unknown>
  updateOne(filter: object, update: object, options: object): Promise<{ readonly matchedCount: number }>
  deleteOne(filter: object, options: object): Promise<{ readonly deletedCount: number }>
}

interface DriverDatabase {
  collection(name: string): DriverCollection
}

interface Topology {
  readonly isStandalone: boolean
  readonly checkedAtMs: number
}

export interface WriteResult {
  readonly isApplied: boolean
  /** An earlier try got no response, or its `wtimeout` passed. It may have been applied, although this one was not. */
  readonly isInDoubt: boolean
}

export class Collection {
  readonly #getDatabase: () => DriverDatabase | undefined
  readonly #detectTopology = shareRead(detectTopology)
  #topology: Topology | undefined

  /** @throws {InvalidInputError} the argument is neither a connection of Mongoose nor a database of the driver */
  constructor(database: unknown) {
    const given = Object(database) as Readonly<Record<string, unknown>>
    const isMongoose = typeof given['readyState'] === 'number'
    mustBe(
      typeof given['collection'] === 'function' && (isMongoose || typeof given['databaseName'] === 'string'),
      'database',
      "mongoose.connection, or client.db() of MongoDB's driver",
    )
    // Mongoose sets `db` when it has connected, and replaces it if the application connects again.
    this.#getDatabase = () => (isMongoose ? given['db'] : database) as DriverDatabase | undefined
  }

  /** @param hint the name of the index to use */
  async read<T>(pipeline: readonly object[], hint?: string): Promise<T[]> {
    const options = { ...READ_OPTIONS, batchSize: BATCH_SIZE, ...(hint && { hint }) }
    return (await this.#retry((collection) => collection.aggregate(pipeline, options).toArray())) as T[]
  }

  listIndexes(): Promise<Index[]> {
    return this.#retry((collection) =>
      collection
        .listIndexes({ ...BSON_OPTIONS, readPreference: 'primary' })
        .toArray()
        .catch(recoverFrom(NAMESPACE_NOT_FOUND, [])),
    )
  }

  async createIndexes(indexes: readonly Index[]): Promise<void> {
    await this.#retry(async (collection) =>
      collection.createIndexes(indexes, await this.#chooseWriteOptions(collection)),
    )
  }

  insert(document: object): Promise<WriteResult> {
    return this.#write((collection, options) => collection.insertOne(document, options).then(() => 1))
  }

  update(filter: object, update: object): Promise<WriteResult> {
    return this.#write(
      async (collection, options) => (await collection.updateOne(filter, update, options)).matchedCount,
    )
  }

  delete(filter: object): Promise<WriteResult> {
    return this.#write(async (collection, options) => (await collection.deleteOne(filter, options)).deletedCount)
  }

  /** The command must carry its precondition, because it is repeated after a lost response. */
  #write(run: (collection: DriverCollection, options: object) => Promise<number>): Promise<WriteResult> {
    let tries = 0
    return this.#retry(async (collection) => {
      const options = await this.#chooseWriteOptions(collection)

      tries += 1
      const count = await run(collection, options).catch(recoverFrom(DUPLICATE_KEY, 0))
      return { isApplied: count > 0, isInDoubt: tries > 1 }
    })
  }

  async #chooseWriteOptions(collection: DriverCollection): Promise<object> {
    // The age is negative if the clock was set back.
    if (!this.#topology || Math.abs(Date.now() - this.#topology.checkedAtMs) >= MAX_TOPOLOGY_AGE_MS)
      this.#topology = await this.#detectTopology(collection)

    return { ...BSON_OPTIONS, writeConcern: this.#topology.isStandalone ? STANDALONE_CONCERN : MAJORITY_CONCERN }
  }

  #retry<T>(run: (collection: DriverCollection) => Promise<T>): Promise<T> {
    return pRetry(async () => {
      const database = this.#getDatabase()
      if (!database)
        throw new JournalUnavailableError('Mongoose is not connected. Call mongoose.connect() at startup.', {
          fault: 'unavailable',
        })
      try {
        return await run(database.collection(NAME))
      } catch (error) {
        // The server may be restarting as a member of a replica set.
        this.#topology = undefined
        throw translateError(error)
      }
    }, BACKOFF)
  }
}

/**
 * Only a standalone server rejects a snapshot read with `NotAReplicaSet`. Unlike `hello`, that check needs no method of
 * the driver that a user's wrapper or mock could lack.
 */
async function detectTopology(collection: DriverCollection): Promise<Topology> {
  const checkedAtMs = Date.now()
  const options = { ...READ_OPTIONS, readConcern: { level: 'snapshot' } }

  try {
    await collection.aggregate([{ $match: { _id: 'no-such-document' } }], options).toArray()
    return { isStandalone: false, checkedAtMs }
  } catch (error) {
    const { code } = Object(error) as { readonly code?: unknown }
    // The server has not responded, and either guess could lose a write.
    if (typeof code !== 'number') throw error
    return { isStandalone: code === NOT_A_REPLICA_SET, checkedAtMs }
  }
}

function recoverFrom<T>(code: number, result: T): (error: unknown) => T {
  return (error) => {
    if ((error as { readonly code?: unknown } | undefined)?.code === code) return result
    throw error
  }
}

/** Returns an `AbortError` for a failure that is not worth a retry. */
function translateError(error: unknown): Error {
  const { name, code, codeName = '', message } = Object(error) as Error & { code?: unknown; codeName?: string }
  // The server's messages can quote the command, and so a request's body. Only the server's errors have a numeric code.
  const cause = new Error(typeof code === 'number' ? `${name} ${code} ${codeName}`.trim() : `${name}: ${message}`)
  const final = FINAL_FAILURES.find(({ codes, pattern }) => codes.includes(code) || pattern?.test(message))
  if (final) return new AbortError(new JournalUnavailableError(final.message, { fault: final.fault, cause }))
  return new JournalUnavailableError(
    'MongoDB did not confirm the command; see the cause. Check the connection, and that most members of a replica set are up.',
    { fault: 'unavailable', cause },
  )
}
