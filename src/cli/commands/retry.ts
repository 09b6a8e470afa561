/** `retry`: sends a rejected entry again as its next revision. */
import { retryRejected } from 'billonce/admin'
import type { Command } from 'commander'
import { isRefundEntry } from '../../backend/stripe/refund/state.ts'
import { createGroupClient, withClient } from '../clients.ts'
import { CliError, EXIT, usageError } from '../errors.ts'
import type { ExitCode } from '../errors.ts'
import { isSdkWrite, ONLY_APPLICATION_SENDS } from '../explain/entry.ts'
import { explainRefund } from '../explain/refund.ts'
import { readSendSettings } from '../input/credentials.ts'
import type { SendFlags } from '../input/credentials.ts'
import { parseDurationArg } from '../input/flag-values.ts'
import { addRefArgument } from '../input/shared-flags.ts'
import { countGroups } from '../journal/groups.ts'
import { resolveRef } from '../journal/resolve-ref.ts'
import type { RefOptions } from '../journal/resolve-ref.ts'
import { escapeControls } from '../output/format.ts'
import { printChange } from '../output/print-change.ts'
import { addSendFlags, CREDENTIALS_HELP } from '../sending/flags.ts'
import { runInterruptibly } from '../sending/interrupt.ts'
import { noteWithoutCredentials, selectGroupsToSend } from '../sending/select-groups.ts'
import { inSession } from '../session.ts'
import type { Session, SetExitCode } from '../session.ts'

export function addRetryCommand(program: Command, setExitCode: SetExitCode): void {
  addSendFlags(addRefArgument(program.command('retry')))
    .description('Send a rejected entry again as its next revision, with its stored body and a new key')
    .option('--deadline <duration>', 'time limit for all attempts (default: 60s)', parseDurationArg)
    .addHelpText(
      'after',
      `\nFor writes that were rejected by mistake, such as after a bad deploy. The entry
must be rejected and be the latest revision. Otherwise the exit code is 5.\n\n${CREDENTIALS_HELP}\n
Example:
  $ billonce retry usage:export:job-7 --header-env BILLING_AUTH`,
    )
    .action(inSession('sends', retry, setExitCode))
}

async function retry(
  { store, config, out }: Session,
  flags: RefOptions & SendFlags & { deadline?: number },
  [ref = '']: readonly string[],
): Promise<ExitCode> {
  const sending = await readSendSettings(flags, config)
  const entry = await resolveRef(store, ref, flags)
  if (isSdkWrite(entry)) throw new CliError(EXIT.refused, 'ERR_REVISION_REFUSED', ONLY_APPLICATION_SENDS)
  if (isRefundEntry(entry)) throw usageError(`Only your backend sends a refund. Next: ${explainRefund(entry).nextStep}`)
  const { selected } = selectGroupsToSend(
    await countGroups(store, { endpoint: flags.endpoint, scope: entry.scope }),
    sending,
    config,
  )
  const group = selected.find((candidate) => candidate.endpoint === entry.endpoint)
  if (!group) {
    throw usageError(
      `${escapeControls(entry.key)} belongs to ${escapeControls(entry.endpoint)}, but the credentials or --base-url are for another endpoint. Pass the ones for this endpoint.`,
    )
  }
  noteWithoutCredentials(sending, out)
  return await runInterruptibly(out, async (signal) => {
    const outcome = await withClient(createGroupClient(group, store, config, sending), (client) =>
      retryRejected(client, { key: entry.key }, { deadlineMs: flags.deadline, signal }),
    )
    return await printChange(store, entry, outcome.key, out)
  })
}
