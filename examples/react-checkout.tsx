import type { BillingClient, Outcome, Queued } from 'billonce'
import { useOpenOperations, useOperation } from 'billonce/react'
import type { OperationState } from 'billonce/react'
import { useState } from 'react'

/** Stripe's test cards. For real ones Stripe.js makes a token: `stripe.createConfirmationToken({ elements })`. */
const CARDS = {
  pm_card_visa: 'A good card',
  pm_card_visa_chargeDeclined: 'A card that is declined',
  pm_card_threeDSecure2Required: 'A card whose bank asks you',
  pm_usBankAccount_processing: 'A bank debit that takes days',
}

/** Pays an order. `amount` is what the page shows, in cents; your backend has the last word. */
export function Checkout(props: { billing: BillingClient; order: string; amount: number }) {
  const [card, setCard] = useState('pm_card_visa')
  const { state, start } = useOperation(props.billing, 'charge', { operationId: props.order })
  const { tone, title, text, link, isOver = false } = noteOf(state)
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault()
        if (!isOver) void start({ amount: props.amount, currency: 'usd', paymentMethod: card })
      }}
    >
      <fieldset>
        <legend>Pay with</legend>
        {Object.entries(CARDS).map(([id, name]) => (
          <label key={id}>
            <input type="radio" name="card" checked={id === card} onChange={() => setCard(id)} /> {name}
          </label>
        ))}
      </fieldset>
      {/* Not `disabled`: a keyboard that is on it would be left nowhere. */}
      <button aria-disabled={isOver}>Pay ${(props.amount / 100).toFixed(2)}</button>
      <div className="note" data-tone={tone}>
        <p role="status">
          <strong>{title}</strong> {text}
        </p>
        {link && <a href={link}>Continue to your bank</a>}
      </div>
    </form>
  )
}

/** What a customer reads, and what is left to do. It never says "not charged" of what may have worked. */
interface Note {
  readonly tone: 'calm' | 'wait' | 'good' | 'bad'
  readonly title: string
  readonly text: string
  /** Where the bank asks the customer. */
  readonly link?: string | undefined
  /** There is nothing to press. Otherwise any card may pay, as often as somebody presses: the order is charged once. */
  readonly isOver?: boolean
}

function noteOf(state: OperationState): Note {
  const known = 'outcome' in state && state.outcome ? noteOn(state.outcome) : undefined
  switch (state.phase) {
    case 'idle':
      return { tone: 'calm', title: "You'll only be charged once.", text: 'Even if you click twice.' }
    case 'working':
      if (state.outcome?.status === 'deferred' && known) return known
      return { tone: 'wait', title: 'Paying…', text: "You'll only be charged once." }
    case 'error': {
      if (known?.isOver) return known
      const isStorage = state.error.code === 'ERR_JOURNAL_UNAVAILABLE'
      const text = isStorage ? 'Please allow this site to store data, then try again.' : 'Please reload the page.'
      return { tone: 'bad', title: 'Something went wrong.', text }
    }
    case 'known':
      return noteOn(state.outcome)
  }
}

function noteOn(outcome: Outcome | Queued): Note {
  const paid: Note = { tone: 'good', title: 'Paid. Thank you!', text: 'You can close this page.', isOver: true }
  switch (outcome.status) {
    case 'succeeded':
      return paid
    case 'accepted':
      if (outcome.progress === 'processing')
        return {
          tone: 'wait',
          title: 'Your bank is processing the payment.',
          text: 'This can take a few days.',
          isOver: true,
        }
      return {
        tone: 'wait',
        title: 'One more step.',
        text: 'Confirm it with your bank.',
        link: linkIn(outcome.nextAction),
      }
    case 'rejected':
      return {
        tone: 'bad',
        title: 'Not paid.',
        text: REASONS[outcome.rejection.code ?? ''] ?? 'Please try another card.',
      }
    case 'queued':
    case 'deferred':
      return { tone: 'wait', title: 'Not paid yet.', text: "We'll try again when you're back online." }
    case 'canceled':
      // Superseded: another try has paid.
      if (outcome.by === 'superseded') return paid
      return { tone: 'calm', title: "We couldn't connect.", text: "Please try again. You'll only be charged once." }
    case 'unknown':
      return { tone: 'wait', title: "We're checking your payment.", text: "You'll only be charged once." }
  }
}

/** Stripe's codes, and those of `billonce/stripe`. */
const REASONS: Readonly<Record<string, string>> = {
  canceled: 'This order was canceled.',
  expired_card: 'This card has expired. Please try another one.',
  insufficient_funds: 'This card has insufficient funds. Please try another one.',
  'not-possible': "We can't take this payment. Please contact us.",
  payment_intent_authentication_failure: "Your bank didn't confirm the payment. Please try again.",
  'price-changed': 'The price has changed. Please reload the page.',
  'too-many-tries': 'There were too many attempts. Please contact us.',
  'unknown-order': "We can't find this order. Please contact us.",
}

function linkIn(nextAction: unknown): string | undefined {
  const { url } = Object(nextAction) as { url?: unknown }
  return typeof url === 'string' && /^https?:/.test(url) ? url : undefined
}

export function OpenPayments(props: { billing: BillingClient }) {
  const { entries } = useOpenOperations(props.billing, { kind: 'charge' })
  return (
    <ul>
      {entries.map(({ key, operationId, outcome }) => (
        <li key={key}>
          {operationId}: {noteOn(outcome).title}
        </li>
      ))}
    </ul>
  )
}
