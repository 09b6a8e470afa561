/** `evidence`: records a decision, a webhook or a look-up result for an entry. Sends nothing. */
import { isOrderEntry, parseReceived, recordEvidence } from 'billonce/admin'
import type { EvidenceInput } from 'billonce/admin'
import type { Command } from 'commander'
import { usageError } from '../errors.ts'
import type { ExitCode } from '../errors.ts'
import { createGroupClient, withClient } from '../groups.ts'
import { readTextFile } from '../input/files.ts'
import { addRefArgument } from '../input/flags.ts'
import type { RefOptions } from '../input/flags.ts'
import { resolveRef } from '../journal/find.ts'
import { printChange } from '../output/print-change.ts'
import { inSession } from '../session.ts'
import type { Session, SetExitCode } from '../session.ts'

interface EvidenceFlags {
  readonly applied?: boolean | undefined
  readonly notApplied?: boolean | undefined
  readonly notFound?: boolean | undefined
  readonly receipt?: string | undefined
  readonly receiptFile?: string | undefined
  readonly code?: string | undefined
  readonly conclusive?: boolean | undefined
  readonly webhook?: boolean | undefined
  readonly lookUp?: boolean | undefined
  readonly by?: string | undefined
  readonly why?: string | undefined
}

export function addEvidenceCommand(program: Command, setExitCode: SetExitCode): void {
  addRefArgument(program.command('evidence'))
    .description('Record whether an entry took effect. Sends nothing')
    .option('--applied', 'it took effect; needs the receipt')
    .option('--receipt <json>', `the receipt as the billing API returns it, such as '{"id":"ch_1"}'`)
    .option('--receipt-file <file>', 'the receipt from a file; - for stdin')
    .option('--not-applied', 'it had no effect and never will')
    .option('--code <code>', 'with --not-applied: the billing API’s error code')
    .option('--not-found', 'the look-up found nothing; this alone proves nothing')
    .option('--conclusive', 'with --not-found: the billing API guarantees that its look-up finds every write')
    .option('--by <who>', 'for a decision: the person who decides')
    .option('--why <text>', 'for a decision: the reason; one line of up to 255 characters')
    .option('--webhook', 'the source is a webhook with a verified signature, not a decision')
    .option('--look-up', 'the source is a look-up at the billing API, not a decision')
    .addHelpText(
      'after',
      `
A receipt that differs from the request is rejected, and so is --not-applied
while an attempt may still be running. Evidence against a settled entry is kept,
and the entry is shown as contradicted until you record a decision.

Examples:
  $ billonce evidence charge:order-991 --applied --receipt '{"id":"ch_1"}' \\
      --by ana --why 'found in the dashboard'
  $ billonce evidence 1f0c2a9b --not-applied --by ana --why 'ticket 4711'
  $ billonce evidence 1f0c2a9b --look-up --applied --receipt-file ch_1.json`,
    )
    .action(inSession('writes', evidence, setExitCode))
}

async function evidence(
  { store, config, out }: Session,
  flags: RefOptions & EvidenceFlags,
  [ref = '']: readonly string[],
): Promise<ExitCode> {
  const entry = await resolveRef(store, ref, flags)
  const input = await readEvidenceFlags(flags)
  await withClient(createGroupClient(entry, store, config), (client) =>
    recordEvidence(client, { key: entry.key }, input),
  )
  const code = await printChange(store, entry, entry.key, out)
  if (isOrderEntry(entry))
    out.note('The evidence is stored, but the order changes only after stripePayments has checked it with Stripe.')
  return code
}

async function readEvidenceFlags(flags: EvidenceFlags): Promise<EvidenceInput> {
  const found = [flags.applied && '--applied', flags.notApplied && '--not-applied', flags.notFound && '--not-found']
  if (found.filter(Boolean).length !== 1) {
    throw usageError('Pass exactly one of --applied, --not-applied and --not-found.')
  }
  const source = readSourceFlags(flags)
  if (!flags.applied && (flags.receipt !== undefined || flags.receiptFile !== undefined)) {
    throw usageError('A receipt needs --applied.')
  }
  if (!flags.notApplied && flags.code !== undefined) throw usageError('--code needs --not-applied.')
  if (!flags.notFound && flags.conclusive) throw usageError('--conclusive needs --not-found.')
  if (flags.applied) return { ...source, found: 'applied', receipt: await readReceiptFlags(flags) }
  if (flags.notApplied) return { ...source, found: 'not-applied', code: flags.code }
  if (source.source !== 'look-up') throw usageError('--not-found needs --look-up.')
  return { ...source, found: 'nothing', conclusive: flags.conclusive === true }
}

function readSourceFlags({
  webhook,
  lookUp,
  by,
  why,
}: EvidenceFlags): { source: 'webhook' | 'look-up' } | { source: 'decision'; by: string; why: string } {
  if (webhook && lookUp) throw usageError('Pass --webhook or --look-up, not both.')
  if (webhook || lookUp) {
    if (by !== undefined || why !== undefined) {
      throw usageError('--by and --why are for a decision. Leave them out with --webhook and --look-up.')
    }
    return { source: webhook ? 'webhook' : 'look-up' }
  }
  if (by === undefined || why === undefined) {
    throw usageError(
      'A decision needs --by (who decides) and --why (the reason). The journal keeps both. For other evidence, pass --webhook or --look-up.',
    )
  }
  return { source: 'decision', by, why }
}

async function readReceiptFlags({ receipt, receiptFile }: EvidenceFlags): Promise<object> {
  if ((receipt === undefined) === (receiptFile === undefined)) {
    throw usageError('--applied needs the receipt: --receipt \'{"id":"ch_1"}\' or --receipt-file <file> (- for stdin).')
  }
  const text = receipt ?? (await readTextFile('receipt file', receiptFile ?? ''))
  const value = parseReceived(text)
  if (value === undefined) {
    throw usageError(
      'The receipt is not JSON, or is more than 1,000 levels deep. Pass it as the billing API returns it. If your shell strips the quotes, use --receipt-file.',
    )
  }
  if (typeof value !== 'object' || value === null || Array.isArray(value)) {
    throw usageError('The receipt must be a JSON object with an id, as the billing API returns it.')
  }
  return value
}
