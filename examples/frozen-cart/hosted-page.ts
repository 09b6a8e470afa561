/** Connects the cart to a hosted page or a pop-up. */
import { type ChargeReceipt, NotFoundError, NotSucceededError, type Outcome } from 'billonce'
import { settle } from './settle.ts'
import { routes } from './your-code.ts'

export async function toOrderId(hash: string) {
  return hash
}

export async function isUnpaid(orderId: string) {
  try {
    const outcome = await routes.refresh(orderId)
    if (outcome.status === 'rejected') return true // closed
    return outcome.status === 'accepted' && outcome.progress === 'requires_action' // waiting for the customer
  } catch (error) {
    if (error instanceof NotFoundError) return true // the click started no payment
    // A closed session that can no longer be looked up.
    if (error instanceof NotSucceededError && error.outcome.status === 'rejected') return true
    throw error
  }
}

export async function settleCharge(outcome: Outcome<ChargeReceipt>) {
  if (outcome.status === 'succeeded') await settle(outcome.operationId, outcome.receipt.id)
}
