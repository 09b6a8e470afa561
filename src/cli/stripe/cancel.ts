/** `cancel` for an order. Only `--force` closes the order, because that needs Stripe. */
import { readRevisions, skipIfUnreadable } from '#internal'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import type { Command } from 'commander'
import { CliError, EXIT, getErrorMessage, toCliFailure, usageError } from '../errors.ts'
import type { ExitCode } from '../errors.ts'
import { parseBaseUrl } from '../input/base-url.ts'
import { escapeControls } from '../output/format.ts'
import type { Output } from '../output/output.ts'
import { pauseInTerminal } from '../output/pause.ts'
import { decodeRevision, isOrderEntry } from '../../addons/stripe/order/state.ts'
import { fetchIntentStatus } from './live-intent.ts'
import { findPaidRevision } from './order.ts'

export interface ForceFlags {
  readonly force?: true
  readonly by?: string
  readonly why?: string
  readonly baseUrl?: string
}

export const FORCE_HELP = {
  summary: 'close a stuck Stripe order',
  details: `--force asks Stripe first, and leaves the order open if it is paid or a recent
payment is still running. A payment that arrives afterwards still runs onPaid.
With the key of another account or mode, it warns, but closes a paid order too.`,
  example: '$ billonce cancel order-992 --force --by "ana" --why "the seller has left"',
} as const

export function addForceOptions(command: Command): Command {
  return command
    .option('--force', 'close a Stripe order that can never end by itself; needs STRIPE_SECRET_KEY')
    .option('--by <who>', 'with --force: the person who decides')
    .option('--why <text>', 'with --force: the reason; one line of up to 255 characters')
    .option('--base-url <url>', 'the API URL for --force (default: https://api.stripe.com)', parseBaseUrl)
}

/** Cancels a revision that has nothing at Stripe yet, and warns if the order can still be paid. */
export async function cancelRevision(
  store: JournalStore,
  out: Output,
  entry: JournalEntry,
  cancelWrite: () => Promise<unknown>,
): Promise<void> {
  if (entry.state === 'accepted')
    throw new CliError(
      EXIT.refused,
      'ERR_NOT_CANCELABLE',
      'The order has a payment intent at Stripe. Call payments.cancel() in your backend. If the order is stuck, pass --force, --by and --why.',
    )

  // An order that is already settled has nothing to cancel.
  if (!('settledAtMs' in entry)) await cancelWrite()

  const allowsNewPayment = entry.state === 'pending' || decodeRevision(entry).state.kind === 'ended'
  if (allowsNewPayment && !findPaidRevision(await readRevisions(store, entry).catch(skipIfUnreadable)))
    out.warn(
      'This does not close the order, so a job or the customer can still pay it. To close it, call payments.cancel() in your backend, or pass --force, --by and --why.',
    )
}

/** Closes a stuck order by a person's decision. */
export async function forceCancel(
  store: JournalStore,
  out: Output,
  entry: JournalEntry,
  { by, why, baseUrl }: ForceFlags,
): Promise<ExitCode> {
  if (!isOrderEntry(entry)) throw usageError('--force is for orders of stripePayments, and this entry is not one.')
  if (by === undefined || why === undefined)
    throw usageError('--force needs --by (who decides) and --why (the reason). The journal keeps both.')
  const secretKey = process.env['STRIPE_SECRET_KEY']?.trim()
  if (!secretKey)
    throw usageError("--force needs STRIPE_SECRET_KEY: your backend's key for this order's account and mode.")

  // `force` gives up on a payment that Stripe does not know, and Stripe shows no live payment to a test key.
  await fetchIntentStatus(entry, baseUrl).catch(async (error: unknown) => {
    if (toCliFailure(error)?.code !== 'ERR_NO_ANSWER') return
    out.warn(`${getErrorMessage(error)} With a wrong key, --force closes even a paid order.`)
    await pauseInTerminal(out)
  })

  // Imported lazily, so that the other commands start faster.
  const { stripePayments } = await import('billonce/stripe')
  // This instance has no callbacks, so it leaves them to the backend.
  const payments = stripePayments({
    scope: entry.scope,
    journal: store,
    secretKey,
    baseUrl,
    // Required, but only a payment uses it.
    returnUrl: 'https://billonce.invalid/',
    onError: (error) => out.warn(escapeControls(getErrorMessage(error))),
  })

  let status
  try {
    status = await payments.cancel(entry.operationId, { force: { by, why } })
  } catch (error) {
    throw toCliFailure(error) ? error : new CliError(EXIT.attention, 'ERR_NO_ANSWER', getErrorMessage(error))
  } finally {
    await payments.close()
  }

  if (status !== 'canceled') {
    const reason = status === 'paid' ? 'it is paid' : 'a payment is still running'
    throw new CliError(EXIT.refused, 'ERR_NOT_CANCELABLE', `The order was not closed, because ${reason}.`, { status })
  }

  if (out.json) await out.printJson({ scope: entry.scope, operationId: entry.operationId, status })
  else await out.print(`The order ${escapeControls(entry.operationId)} is closed. It can no longer be paid.`)
  return EXIT.ok
}
