/** Explains the entry of a subscription, an invoice, a reversal, a waiting grant or the sweep. Changes nothing. */
import type { JournalEntry } from 'billonce/extend'
import { decodeSweep, decodeTracked, isSweepEntry, toOptionName } from '../../addons/stripe/renewals/state.ts'
import { decodeWaitingGrant, isWaitingGrantEntry } from '../../addons/stripe/renewals/waiting-grant-state.ts'
import { escapeControls, formatIsoTime } from '../output/format.ts'

export const ONLY_BACKEND_RENEWS =
  'Only your backend reads renewals and runs their callbacks. If one is due, fix the error that onError reports, and call payments.resume().'

export function explainRenewal(entry: JournalEntry): string {
  if (isSweepEntry(entry)) return `Stripe's events were read up to ${formatIsoTime(decodeSweep(entry).untilMs)}.`
  if (isWaitingGrantEntry(entry)) {
    const prices = decodeWaitingGrant(entry)?.prices.join(', ')
    return prices
      ? `Its grant waits until grants.prices lists ${escapeControls(prices)}.`
      : 'Its price has been listed.'
  }
  const { status, due, done, isStale } = decodeTracked(entry)
  const sentences = [
    status !== '' && `Stripe said: ${escapeControls(status)}.`,
    isStale && 'Its current state could not be read from Stripe.',
    done.length > 0 && `Done: ${done.map(toOptionName).join(', ')}.`,
    due.length > 0 && `Still due: ${due.map(toOptionName).join(', ')}.`,
  ]
  return sentences.filter(Boolean).join(' ') || 'It does not concern this scope.'
}
