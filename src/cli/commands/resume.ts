/** `resume`: sends the entries in state `pending` or `sending`, with their stored keys and bodies. */
import type { ResumeSummary } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import type { Command } from 'commander'
import { createGroupClient, withClient } from '../clients.ts'
import { EXIT } from '../errors.ts'
import type { ExitCode } from '../errors.ts'
import { isSdkWrite, ONLY_APPLICATION_SENDS } from '../explain/entry.ts'
import { readSendSettings } from '../input/credentials.ts'
import type { SendFlags } from '../input/credentials.ts'
import { parseDurationArg, parseIntegerArg } from '../input/flag-values.ts'
import { addGroupFlags } from '../input/shared-flags.ts'
import { countBacklog, hideOpenBatches, prepareBacklog } from '../journal/backlog.ts'
import { countGroups, resolveGroupFilter } from '../journal/groups.ts'
import type { GroupFilter } from '../journal/groups.ts'
import { scanEntries } from '../journal/scan.ts'
import { formatNeedsAttention } from '../output/entry-table.ts'
import { pluralize } from '../output/format.ts'
import { startProgress } from '../output/progress.ts'
import { getShownState, needsAttention } from '../output/row.ts'
import { formatSummaryTable, sumCounts } from '../output/summary.ts'
import { addSendFlags, CONFIG_HELP, CREDENTIALS_HELP } from '../sending/flags.ts'
import { runInterruptibly } from '../sending/interrupt.ts'
import { noteSkippedGroups, noteWithoutCredentials, selectGroupsToSend } from '../sending/select-groups.ts'
import { inSession } from '../session.ts'
import type { Session, SetExitCode } from '../session.ts'

interface ResumeFlags extends SendFlags, GroupFilter {
  readonly deadline?: number
  readonly concurrency?: number
}

const RESUME_COUNTS = [
  'total',
  'succeeded',
  'accepted',
  'rejected',
  'canceled',
  'unknown',
  'waiting',
  'failed',
] as const

export function addResumeCommand(program: Command, setExitCode: SetExitCode): void {
  addSendFlags(addGroupFlags(program.command('resume')))
    .description('Send all pending and sending entries, with their stored keys')
    .option('--deadline <duration>', 'time limit for all attempts of one entry (default: 60s)', parseDurationArg)
    .option('--concurrency <n>', 'how many entries to send at a time (default: 8)', parseIntegerArg)
    .addHelpText(
      'after',
      `\n${CREDENTIALS_HELP}\n\n${CONFIG_HELP}\n
Examples:
  $ billonce resume --header-env BILLING_AUTH --scope org_42/live
  $ billonce resume --config billonce.config.js`,
    )
    .action(inSession('sends', resume, setExitCode))
}

async function resume({ store, config, out }: Session, flags: ResumeFlags): Promise<ExitCode> {
  const sending = await readSendSettings(flags, config)
  const groups = await countGroups(store, resolveGroupFilter(flags, config), ['pending', 'sending'])
  const { selected, skipped } = selectGroupsToSend(
    groups.filter((group) => !isSdkWrite(group)),
    sending,
    config,
  )
  const sdkCount = groups.filter(isSdkWrite).reduce((sum, { count }) => sum + count, 0)
  if (selected.length > 0) noteWithoutCredentials(sending, out)
  const { concurrency, deadline: deadlineMs = config.options.retry?.deadlineMs ?? 60_000 } = flags
  const overrides = concurrency === undefined ? {} : { concurrency }
  const results: (GroupFilter & Omit<ResumeSummary, 'needEvidence' | 'elsewhere'> & { collecting: number })[] = []
  const total = selected.reduce((sum, { count }) => sum + count, 0)
  const isInterrupted = await runInterruptibly(out, async (signal) => {
    const progress = startProgress('resuming', out.json)
    let doneCount = 0
    try {
      for (const group of selected) {
        const backlog = await prepareBacklog(store, group, signal.aborted ? 0 : deadlineMs)
        const client = createGroupClient(group, hideOpenBatches(store), config, sending, overrides)
        const close = (): void => void client.close()
        signal.addEventListener('abort', close)
        const summary = await withClient<Partial<ResumeSummary>>(client, async () =>
          signal.aborted
            ? {}
            : await client.resume({ deadlineMs, onProgress: ({ done }) => progress.update(doneCount + done, total) }),
        )
        signal.removeEventListener('abort', close)
        const { failed = 0, unreadable = 0, lookUps } = summary
        const tally = await countBacklog(store, backlog, signal)
        doneCount += group.count
        results.push({
          endpoint: group.endpoint,
          scope: group.scope,
          ...tally,
          waiting: Math.max(0, tally.waiting - failed),
          failed,
          unreadable,
          collecting: backlog.collecting,
          ...(lookUps && { lookUps }),
        })
      }
    } finally {
      progress.stop()
    }
    return signal.aborted
  })
  const sum = sumCounts(results, [...RESUME_COUNTS, 'collecting'])
  const attentionCount = await countNeedingAttention(store, resolveGroupFilter(flags, config))
  if (out.json) await out.printJson({ ...sum, needAttention: attentionCount, isInterrupted, groups: results })
  else if (sum.total === 0)
    await out.print(`Nothing to send: no entry is ${sum.collecting + sdkCount > 0 ? 'due' : 'pending or sending'}.`)
  else await out.print(formatSummaryTable(results, RESUME_COUNTS, out))
  noteSkippedGroups(skipped, out)
  if (sdkCount > 0) out.warn(`Skipped: ${pluralize(sdkCount, 'entry')}. ${ONLY_APPLICATION_SENDS}`)
  if (sum.collecting > 0)
    out.note(
      `Not due yet: ${pluralize(sum.collecting, 'open batch', 'open batches')}. If the meter has stopped, pass a longer --deadline.`,
    )
  if (attentionCount > 0)
    out.note(`${formatNeedsAttention(attentionCount)}: billonce list --state unknown,contradicted`)
  if (sum.waiting > 0)
    out.note(`${pluralize(sum.waiting, 'entry')} still waiting: billonce list --state pending,sending`)
  if (isInterrupted) return EXIT.interrupted
  return sum.waiting + sum.failed + attentionCount + sdkCount > 0 ? EXIT.attention : EXIT.ok
}

async function countNeedingAttention(store: JournalStore, filter: GroupFilter): Promise<number> {
  let count = 0
  for await (const entry of scanEntries(store, filter)) if (needsAttention({ state: getShownState(entry) })) count += 1
  return count
}
