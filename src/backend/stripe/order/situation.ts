/** The input and the output of `nextStep`. */
import type { Claim } from '../../../core/model/entry.ts'
import type { OperationName } from '../../../core/model/key.ts'
import type { Answer, Payment } from '../answer.ts'
import type { IntentRef } from '../api.ts'
import type { ConfirmResult, CreateResult, Intent } from '../intent.ts'
import type { Card } from './card.ts'
import type { CheckedCheckout } from './checkout-input.ts'
import type { CheckedOrder } from './input.ts'
import type { Revision, RevisionIn } from './state.ts'

export type OrderRequest = {
  /** The shop's current order, if the caller has it. */
  readonly order?: CheckedOrder | undefined
  /** The connected account, if the caller names it without an order. */
  readonly account?: string | undefined
} & (
  | { readonly kind: 'pay'; readonly order: CheckedOrder; readonly card: Card }
  /** The card must not be charged, but an earlier try may have paid the order. */
  | { readonly kind: 'reject'; readonly code: 'price-changed' | 'not-possible'; readonly card: Card }
  | { readonly kind: 'checkout'; readonly checkout: CheckedCheckout }
  | { readonly kind: 'find' }
  | { readonly kind: 'cancel' }
  | { readonly kind: 'webhook'; readonly found: FoundIntent }
  | { readonly kind: 'resume' }
)

/** An intent or a session that carries the key of one of the order's revisions. Its status may be out of date. */
export interface FoundIntent {
  readonly intent: Intent
  readonly account: string | undefined
  readonly revisionNumber: number
}

export interface CancelAttempt {
  readonly rejections: number
  /** `false` after a wait. */
  readonly isCurrent: boolean
  /** It may have ended a live revision of the order, unlike the cancel of a stray or of one that was dead already. */
  readonly hasReplaced: boolean
}

/** What Stripe has said during this run. The loop in run.ts fills it in. */
export interface StripeFacts {
  /** Current intents and sessions by ID. One that can still change is dropped after a wait, or when another process writes. */
  readonly intents: Map<string, Intent>
  /** IDs that Stripe does not know. */
  readonly missing: Set<string>
  /** The last create, with the key of its draft and the saved card in its request. */
  created?: { readonly key: string; readonly savedCard: string | undefined; readonly result: CreateResult } | undefined
  failedCreates: number
  /** The last confirm. */
  confirmed?: { readonly intentId: string; readonly tryId: string; readonly result: ConfirmResult } | undefined
  /** The intents and sessions that this run has asked to cancel. */
  readonly cancels: Map<string, CancelAttempt>
  /** The result of a complete search. */
  found?: readonly FoundIntent[] | undefined
  /**
   * This run has seen the order's intent alive, or its create fail. A new intent only ever follows a canceled one, so
   * Stripe has no later intent that the journal could have lost.
   */
  hasSeenLatest: boolean
  isSecretKeyRejected: boolean
}

export interface Situation {
  readonly name: OperationName
  /** Oldest first. */
  readonly revisions: readonly Revision[]
  readonly request: OrderRequest
  readonly stripe: Readonly<StripeFacts>
  readonly nowMs: number
  /** The lease that this run would take on a try now. No other run has the same owner. */
  readonly lease: Claim
  /** The lease for running `onPaid`, if this process needs one. It is stored in the same write as the payment. */
  readonly callbackLease: Claim | null
  /** Owners of leases whose process is known to have ended. */
  readonly deadOwners: ReadonlySet<string>
  /** Whether the orders of this scope may have Checkout Sessions. */
  readonly hasCheckout: boolean
  /** The journal knows every order that was first tried after this time. */
  readonly journalSinceMs: number
}

/** A request to Stripe. */
export type StripeStep =
  | { readonly kind: 'create'; readonly draft: Revision }
  | { readonly kind: 'confirm'; readonly ref: IntentRef; readonly card: Card }
  /** Cancels an intent, or expires a session. */
  | { readonly kind: 'cancel'; readonly ref: IntentRef }
  /** `mayBeMissing`: a person typed the ID, so a 404 is not an error. */
  | { readonly kind: 'retrieve'; readonly ref: IntentRef; readonly mayBeMissing?: boolean }
  /** `isExpected`: there is reason to believe that the intent exists, so no cached result will do. */
  | { readonly kind: 'search'; readonly isExpected: boolean }

export type Step =
  | StripeStep
  /** Change or add a revision. It is durable before the next request to Stripe, and before the answer. */
  | { readonly kind: 'update'; readonly revision: Revision; readonly error?: string | undefined }
  /** Store and report a payment that must not pay the order. */
  | { readonly kind: 'note-unexpected'; readonly payment: Payment; readonly error: string }
  /** Nothing can be said yet. A caller waits and goes on; the background leaves it to its next run. */
  | { readonly kind: 'wait' }
  /** Store `updates`, then end the run. `answer` is `undefined` if nobody has tried the order, or nobody asked. */
  | {
      readonly kind: 'finish'
      readonly answer: Answer | undefined
      readonly updates: readonly Revision[]
      readonly error?: string | undefined
    }

export const WAIT: Step = { kind: 'wait' }
export const SEARCH: Step = { kind: 'search', isExpected: false }

/** The connected account that the caller has named. */
export function getAskedAccount(request: OrderRequest): string | undefined {
  return request.kind === 'checkout' ? request.checkout.account : (request.order?.terms.account ?? request.account)
}

/** The order's `createdAt`, if the caller has it. */
export function getAskedCreatedAtMs(request: OrderRequest): number | undefined {
  return (request.kind === 'checkout' ? request.checkout : request.order)?.createdAtMs
}

export function update(revision: Revision): Step {
  return { kind: 'update', revision }
}

export function toRef({ state, account }: RevisionIn<'open'>): IntentRef {
  return { intentId: state.intentId, account }
}
