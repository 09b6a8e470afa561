/** The shape of the table, and what its applications share. */
import type { Alert } from 'billonce/admin'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { onTestFinished, vi } from 'vitest'
import { fastTmpdir } from '../../support/fast-tmpdir.ts'
import { temporaryFolder } from '../cli.ts'

export const ORDER = 'order-991'

/** A user's application with one order, and its fake provider. */
export interface App {
  /** The flags with which the person on call opens its journal. */
  readonly flags: readonly string[]
  /** What the person looks up or knows, by the name of its placeholder. */
  readonly values?: () => Readonly<Record<string, string | undefined>>
  /** Where `cancel --force` finds the fake Stripe. */
  readonly stripeUrl?: string
  /** Lets its background work run. */
  work(): Promise<unknown>
  /** Runs its job again, which first checks its own order. */
  rerunJob(): Promise<unknown>
  /** `billed` is counted at the provider, without what was refunded. */
  count(): Counts | Promise<Counts>
}

interface Counts {
  readonly billed: number
  readonly shipped: number
}

export interface Step<A> {
  readonly alert: Alert['reason']
  /** A warning or check without which the person would choose wrongly. */
  readonly heed?: RegExp
  /** The choice whose condition is true. The pattern also has the words that ask for `before` and `after`. */
  readonly choose: RegExp
  /** What the step asks for outside the command line, before and after its command. */
  before?(this: void, app: A, choice: string): unknown
  after?(this: void, app: A, choice: string): unknown
  /** One for each run of the command. */
  readonly exitCodes?: readonly number[]
}

export interface Row<A> {
  readonly name: string
  cause(this: void, app: A): Promise<unknown>
  /** One alert may lead to another. */
  readonly steps: readonly Step<A>[]
  readonly billed: 0 | 1
}

export function defineRows<A extends App>(open: () => A | Promise<A>, rows: readonly Row<A>[]) {
  return rows.map((row): Row<App> & { open: () => App | Promise<App> } => ({ ...row, open }))
}

export function openJournalFile() {
  const folder = temporaryFolder(fastTmpdir())
  const path = folder.file('my shop.sqlite')
  const journal = sqliteJournal({ path })
  onTestFinished(() => journal.close().finally(() => folder.remove()))

  return { folder, path, journal, flags: ['--journal', path] }
}

/** Moves the date, and runs no timer. */
export function travel(ms: number): void {
  vi.setSystemTime(Date.now() + ms)
}
