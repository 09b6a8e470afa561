/**
 * The door by which a house enters a client. `billonce/desk` and others offer functions that take a client, so that a page
 * loads only the functions it uses. Each takes the parts that it needs, and hands on no more than those.
 */
import type { Background } from '../delivery/background.ts'
import type { Calls } from '../delivery/calls.ts'
import type { Deliveries } from '../delivery/deliveries.ts'
import type { Ends } from '../delivery/evidence.ts'
import { mustBe } from '../errors.ts'
import type { Settings } from './options.ts'

export { entryOf, inTime, outcomeNow, outcomeOfAll } from '../delivery/calls.ts'
export type { OperationRef } from '../delivery/calls.ts'
export { runReconcile, takeEvidence } from '../delivery/evidence.ts'
export type { Ends, ReconcileProgress, ReconcileSummary } from '../delivery/evidence.ts'
export { decide, draftOf, keyed, namersOf, openEntry } from '../delivery/open.ts'
export type { Opened } from '../delivery/open.ts'

export interface Parts extends Ends {
  readonly settings: Settings
  readonly calls: Calls
  readonly deliveries: Deliveries
  readonly background: Background
}

export const partsByClient: WeakMap<object, Parts> = /* @__PURE__ */ new WeakMap()

/** @throws {InvalidInputError} `billing` is not a client */
export function partsOf(billing: object): Parts {
  const parts = partsByClient.get(billing)
  mustBe(parts, 'billing', 'a client that createBillingClient made')
  return parts
}
