/**
 * The messages between the main thread (journal.ts) and the worker (thread.ts). Rows are tuples, because an object's
 * field names would be copied with every message.
 */
import type { MessagePort } from 'node:worker_threads'
import type { JournalFault } from '../../core/errors.ts'
import type { SuccessFilter } from '../../core/journal/store.ts'

/** The columns that an update writes. Endpoint, key and version identify the row. */
export type Change = readonly [
  endpoint: string,
  key: string,
  version: number,
  state: string,
  /** When the entry was settled; `null` if pruning never touches it. */
  prunableFromMs: number | null,
  /** 1 if the request body was pruned. */
  isLean: 0 | 1,
  text: string,
]

/** A new row: the mutable columns, followed by those that identify the operation. */
export type Row = readonly [...Change, scope: string, kind: string, subject: string | null, operationId: string]

/** A stored row: the encoded entry, and the columns that must match it. */
export type StoredRow = readonly [
  text: string,
  endpoint: string,
  key: string,
  version: number,
  state: string,
  scope: string,
  kind: string,
  subject: string | null,
  operationId: string,
]

export type Removal = readonly [endpoint: string, key: string, version: number, kind: string, namedAtMs: number]

/** The filter of a listing. `null` matches any value. */
export interface Conditions {
  readonly endpoint: string | null
  readonly scope: string | null
  readonly kind: string | null
  readonly operationId: string | null
  readonly states: readonly string[] | null
  readonly keyPrefix: string | null
  readonly contradicted?: true | undefined
  readonly flagged?: true | undefined
  readonly unhandled?: true | undefined
}

export interface PageTask {
  readonly limit: number
  /** The ID of the previous page's last row, or 0 for the first page. */
  readonly after: number
}

export interface PrunableTask {
  readonly endpoint: string
  readonly scope: string
  readonly bodiesAtMs: number
  readonly names: readonly (readonly [kind: string, atMs: number])[]
  readonly limit: number
  readonly after: string | null
}

export interface RawPage {
  readonly rows: readonly StoredRow[]
  /** The cursor of the next page; `null` at the end. */
  readonly next: string | null
}

/** The input and output of each task that the worker can run. */
export interface Tasks {
  /** Returns `null` if the row was inserted, and otherwise the conflicting rows. */
  insert: {
    input: { row: Row; seen: readonly (readonly [string, string, number])[] }
    output: readonly StoredRow[] | null
  }
  replace: { input: { row: Change; isReceipt: boolean }; output: boolean }
  remove: { input: { gone: readonly Removal[] }; output: boolean }
  get: { input: { endpoint: string; key: string }; output: readonly StoredRow[] }
  getByKey: { input: { key: string }; output: readonly StoredRow[] }
  history: { input: { scope: string; kind: string; operationId: string }; output: readonly StoredRow[] }
  deliverable: { input: PageTask & { endpoint: string; scope: string }; output: RawPage }
  count: { input: object; output: readonly { endpoint: string; scope: string; state: string; count: number }[] }
  list: { input: PageTask & { conditions: Conditions; isNewestFirst?: true }; output: RawPage }
  countByState: { input: { conditions: Conditions }; output: Record<string, number> }
  successes: { input: SuccessFilter & { limit: number }; output: RawPage }
  prunable: { input: PrunableTask; output: RawPage }
  prunableScopes: { input: { endpoint: string }; output: readonly string[] }
  knowsSince: { input: { kind: string }; output: number }
  /** Returns the number of entries in the copy. */
  backUp: { input: { target: string }; output: number }
  /** Returns when the backup was made, or `null` if the file is not an unconfirmed backup. */
  backedUpAt: { input: object; output: number | null }
  /** Returns whether the file was an unconfirmed backup. */
  confirm: { input: object; output: boolean }
  /** Has no result message: the worker exits instead. */
  close: { input: object; output: undefined }
}

export type Task = {
  [Name in keyof Tasks]: { readonly id: number; readonly task: Name } & Tasks[Name]['input']
}[keyof Tasks]
export type WriteTask = Extract<Task, { task: 'insert' | 'replace' | 'remove' | 'confirm' }>
export type ReadTask = Exclude<Task, WriteTask | { task: 'close' }>

export type TaskResult =
  | { readonly id: number; readonly value: unknown }
  | {
      readonly id: number
      readonly fault: JournalFault
      readonly message: string
      readonly detail: string | null
      readonly isOpenFailure: boolean
    }

/** The tasks that are sent to the worker in one message. */
export interface Batch {
  readonly tasks: readonly Task[]
  /** The main thread's `Date.now()`, which tests may fake. */
  readonly nowMs: number
}

export interface ThreadSettings {
  readonly path: string
  /** Whether the path was given explicitly, by an option or the environment. */
  readonly isNamed: boolean
  /** Whether `path` was resolved from the working directory. */
  readonly isRelative?: boolean | undefined
  /** Whether a new file gets the trial mark, because a deploy would discard it. */
  readonly isTrial?: boolean
  readonly busyTimeoutMs: number
  readonly allowNetworkFileSystem: boolean
  /** Whether receipts may be synced later; see the `settle` option. */
  readonly isLazy: boolean
  /** Whether an unconfirmed backup may be opened. Only for CLI commands that send nothing. */
  readonly opensBackup?: boolean
}

/** The worker's `workerData`. */
export interface ThreadData {
  readonly settings: ThreadSettings
  /** Receives tasks and sends results. */
  readonly port: MessagePort
}

/** Backup operations for the command line. */
export interface Backups {
  /** Writes a copy that is marked as a backup to an absolute path. Resolves with the number of entries. */
  make(target: string): Promise<number>
  /** When this backup was made, or `null` if the file is not an unconfirmed backup. */
  madeAtMs(): Promise<number | null>
  /** Removes the backup mark, so that applications can use the file. */
  confirm(): Promise<unknown>
}
