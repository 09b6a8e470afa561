/** `show --ask-stripe`: explains an order by its live status instead of the stored one. */
import type { JournalEntry } from 'billonce/extend'
import type { Command } from 'commander'
import { usageError } from '../errors.ts'
import type { EntryTraits } from '../explain/traits.ts'
import { parseBaseUrl } from '../input/base-url.ts'
import { isOrderEntry } from '../../addons/stripe/order/state.ts'
import { fetchIntentStatus } from './live-intent.ts'
import { getOrderTraits } from './traits.ts'

export interface LiveFlags {
  readonly askStripe?: true
  readonly baseUrl?: string
}

export const LIVE_EXAMPLE = '$ billonce show order-991 --ask-stripe'

export function addLiveOptions(command: Command): Command {
  return command
    .option('--ask-stripe', 'for a Stripe order, also fetch its live status; needs STRIPE_SECRET_KEY')
    .option('--base-url <url>', 'the API URL for --ask-stripe (default: https://api.stripe.com)', parseBaseUrl)
}

/** @returns `undefined` without `--ask-stripe` */
export async function fetchLiveTraits(entry: JournalEntry, flags: LiveFlags): Promise<EntryTraits | undefined> {
  if (!flags.askStripe) return undefined
  if (!isOrderEntry(entry)) throw usageError('--ask-stripe is for orders of stripePayments, and this entry is not one.')

  return getOrderTraits(entry, await fetchIntentStatus(entry, flags.baseUrl))
}
