/** `cancel`: cancels a pending entry. Sends nothing. */
import type { Command } from 'commander'
import { isOrderEntry } from '../../backend/stripe/order/state.ts'
import { createGroupClient, withClient } from '../clients.ts'
import { CliError, EXIT } from '../errors.ts'
import type { ExitCode } from '../errors.ts'
import { addRefArgument } from '../input/shared-flags.ts'
import { resolveRef } from '../journal/resolve-ref.ts'
import type { RefOptions } from '../journal/resolve-ref.ts'
import { printChange } from '../output/print-change.ts'
import { inSession } from '../session.ts'
import type { Session, SetExitCode } from '../session.ts'

export function addCancelCommand(program: Command, setExitCode: SetExitCode): void {
  addRefArgument(program.command('cancel'))
    .description('Cancel a pending entry, which has had no effect. Sends nothing')
    .addHelpText(
      'after',
      `
For an entry in another state, the exit code is 5: a request that may have
reached the server cannot be undone here.

Example:
  $ billonce cancel charge:order-991`,
    )
    .action(inSession('writes', cancel, setExitCode))
}

async function cancel(
  { store, config, out }: Session,
  flags: RefOptions,
  [ref = '']: readonly string[],
): Promise<ExitCode> {
  const entry = await resolveRef(store, ref, flags)
  if (isOrderEntry(entry) && entry.state === 'accepted')
    throw new CliError(
      EXIT.refused,
      'ERR_NOT_CANCELABLE',
      'The order has a payment intent at Stripe, which only your backend can cancel: payments.cancel().',
    )
  // An order that is already settled has nothing to cancel.
  if (!isOrderEntry(entry) || !('settledAtMs' in entry))
    await withClient(createGroupClient(entry, store, config), (client) => client.cancel({ key: entry.key }))
  return await printChange(store, entry, entry.key, out)
}
