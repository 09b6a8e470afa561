/**
 * The checked settings of a client. Types only; options.ts reads them.
 */
import type { Dialect } from '../receiver/dialect.ts'
import type { AnyWriteDefinition } from '../model/operation.ts'
import type { JournalStore } from '../journal/store.ts'
import type { PacePolicy } from './pace.ts'
import type { RetryPolicy } from './schedule.ts'

/** A client's options with all defaults filled in. */
export interface Settings {
  readonly baseUrl: string
  readonly endpoint: string
  readonly endpointNamed: boolean
  readonly scope: string
  readonly credentials: AskForCredentials
  /** The credentials are constant, so no function is asked for them. */
  readonly hasFixedCredentials: boolean
  readonly store: JournalStore
  readonly ownsStore: boolean
  readonly dialect: Dialect
  readonly dialects: readonly Dialect[]
  readonly writes: readonly AnyWriteDefinition[]
  readonly policy: RetryPolicy
  readonly names: 'shared' | 'own'
  readonly concurrency: number
  readonly pace: PacePolicy
  readonly maxBacklog: number
  readonly fetch: typeof fetch | undefined
}

export interface CredentialsRequest {
  /** The scope of the entry that is to be sent. */
  readonly scope: string
  /** The attempt that is about to be made, from 1. */
  readonly attempt: number
  /**
   * Status of the previous reply, such as 401 when a token expired; absent at the first attempt and after a lost reply.
   */
  readonly previousStatus?: number
}

export interface Credentials {
  /** The scope that these belong to. If the entry has another scope, nothing is sent. */
  readonly scope: string
  /** Such as `authorization`; never the key header or the content type. */
  readonly headers: Readonly<Record<string, string>>
}

export type AskForCredentials = (request: CredentialsRequest) => Credentials | Promise<Credentials>
