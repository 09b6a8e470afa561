/** Counts the faults, states and reasons that occurred. A run proves nothing about those it never reached. */
import type { BillingEvent } from 'billonce'
import { ENTRY_STATES } from '../../src/core/model/entry/entry.ts'
import type { PendingReason, SendingReason, UnknownReason } from '../../src/core/model/entry/entry.ts'
import { HANDLER_FAULTS } from './handlers.ts'
import { OWED_ANSWERS } from './invoices.ts'
import { JOURNAL_FAULTS } from './journal.ts'
import { NETWORK_FAULTS, SERVER_FAULTS } from './network.ts'
import type { World } from './world.ts'

const REASONS: readonly (PendingReason | SendingReason | UnknownReason)[] = [
  'offline',
  'other-login',
  'unauthorized',
  'rate-limited',
  'busy',
  'in-flight',
  'no-clear-reply',
  'refused-unproven',
  'window-over',
  'recorded-failure',
  'key-conflict',
  'takes-no-key',
  'superseded',
]
const OUTCOMES = ['succeeded', 'accepted', 'rejected', 'deferred', 'canceled', 'unknown', 'queued']

export class Coverage {
  readonly counts: Map<string, number> = new Map(
    [
      ...JOURNAL_FAULTS.map((how) => `journal ${how}`),
      ...NETWORK_FAULTS.map((how) => `network ${how}`),
      ...SERVER_FAULTS.map((how) => `server ${how}`),
      ...['works', ...HANDLER_FAULTS].map((how) => `handler ${how}`),
      ...OWED_ANSWERS.map((how) => `isOwed ${how}`),
      ...ENTRY_STATES.map((state) => `state ${state}`),
      ...REASONS.map((reason) => `reason ${reason}`),
      ...OUTCOMES.map((status) => `outcome ${status}`),
    ].map((name) => [name, 0]),
  )

  add({ users, happened, events }: World): void {
    for (const fault of happened) this.#count(fault)
    for (const { end } of users.told) {
      if (end?.outcome) this.#count(`outcome ${end.outcome.status}`)
      if (end?.error) this.#count(`error ${end.error.code}`)
    }
    for (const event of events) this.#hear(event)
  }

  /** The cases that never occurred. */
  get missing(): readonly string[] {
    return [...this.counts].filter(([, count]) => count === 0).map(([name]) => name)
  }

  toString(): string {
    return [...this.counts].map(([name, count]) => `${String(count).padStart(9)}  ${name}`).join('\n')
  }

  #hear(event: BillingEvent): void {
    if (event.type === 'state') this.#count(`state ${event.to}`)
    if ((event.type === 'state' || event.type === 'held') && event.reason) this.#count(`reason ${event.reason}`)
    if (event.type === 'delivery-ended' && event.reason) this.#count(`reason ${event.reason}`)
  }

  #count(name: string): void {
    this.counts.set(name, (this.counts.get(name) ?? 0) + 1)
  }
}
