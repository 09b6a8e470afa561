/** `stats`: counts entries by endpoint, scope, kind and state. */
import type { Command } from 'commander'
import { EXIT } from '../errors.ts'
import type { ExitCode } from '../errors.ts'
import { addFilterFlags, toEntryFilter } from '../input/shared-flags.ts'
import type { FilterFlags } from '../input/shared-flags.ts'
import { filterEntries, warnAboutUnreadableRows } from '../journal/scan.ts'
import type { ScanStats } from '../journal/scan.ts'
import { formatNeedsAttention, paintState, shortenEndpoint } from '../output/entry-table.ts'
import { formatDuration, formatNumber, formatRelativeTime } from '../output/format.ts'
import type { Output } from '../output/output.ts'
import { isSettled, needsAttention, SHOWN_STATES, toEntryRow } from '../output/row.ts'
import type { EntryRow, ShownState } from '../output/row.ts'
import { formatTable } from '../output/table.ts'
import type { Column } from '../output/table.ts'
import { inSession } from '../session.ts'
import type { Session, SetExitCode } from '../session.ts'

interface GroupStats {
  readonly endpoint: string
  readonly scope: string
  readonly kind: string
  readonly states: Record<ShownState, number>
  attempts: number
  oldestOpenAtMs: number | null
  /** When the first idempotency key expires, among the entries that are still being retried. */
  windowEndsAtMs: number | null
}

export function addStatsCommand(program: Command, setExitCode: SetExitCode): void {
  addFilterFlags(program.command('stats'))
    .description('Count entries by scope, endpoint, kind and state')
    .option('--exit-code', 'exit with 1 if any entry is unknown or contradicted')
    .addHelpText(
      'after',
      `
Examples:
  $ billonce stats
  $ billonce stats --json | jq .needAttention`,
    )
    .action(inSession('reads', stats, setExitCode))
}

async function stats({ store, out, nowMs }: Session, flags: FilterFlags & { exitCode?: true }): Promise<ExitCode> {
  const reading: ScanStats = { unreadable: 0 }
  const counts = new Map<string, GroupStats>()
  let total = 0
  let attention = 0
  for await (const entry of filterEntries(store, toEntryFilter(flags), nowMs, reading)) {
    const row = toEntryRow(entry)
    const id = JSON.stringify([row.endpoint, row.scope, row.kind])
    const count = counts.get(id) ?? createGroupStats(row)
    counts.set(id, count)
    total += 1
    count.states[row.state] += 1
    count.attempts += row.attempts
    if (needsAttention(row)) attention += 1
    if (!isSettled(row.state)) count.oldestOpenAtMs = pickEarlier(count.oldestOpenAtMs, row.namedAtMs)
    if (row.nextAttemptAtMs !== null) count.windowEndsAtMs = pickEarlier(count.windowEndsAtMs, row.windowEndsAtMs)
  }
  const groups = [...counts.values()].toSorted((a, b) =>
    JSON.stringify([a.endpoint, a.scope, a.kind]) < JSON.stringify([b.endpoint, b.scope, b.kind]) ? -1 : 1,
  )
  const states = Object.fromEntries(
    SHOWN_STATES.map((state) => [state, groups.reduce((sum, group) => sum + group.states[state], 0)]),
  )
  const exitCode = flags.exitCode && attention > 0 ? EXIT.attention : EXIT.ok
  if (out.json) {
    await out.printJson({ total, needAttention: attention, unreadable: reading.unreadable, states, groups })
    return exitCode
  }
  if (total === 0) out.note('No entry matches.')
  else await out.print(formatStatsTable(groups, out, nowMs))
  warnAboutUnreadableRows(reading, out)
  if (attention > 0) out.note(`\n${formatNeedsAttention(attention)}: billonce list --state unknown,contradicted`)
  return exitCode
}

const MIN_WIDTH_FOR_FULL_HEADS = 110
const SHORT_STATES: Readonly<Record<ShownState, string>> = {
  contradicted: 'CONTRAD',
  unknown: 'UNKN',
  accepted: 'ACCEPT',
  sending: 'SEND',
  pending: 'PEND',
  rejected: 'REJ',
  canceled: 'CANC',
  succeeded: 'SUCC',
}

function formatStatsTable(groups: readonly GroupStats[], out: Output, nowMs: number): string {
  const varies = (value: (count: GroupStats) => string): boolean => new Set(groups.map(value)).size > 1
  const columns: readonly Column<GroupStats>[] = [
    ...(varies((group) => group.endpoint)
      ? [{ head: 'ENDPOINT', value: (group: GroupStats) => shortenEndpoint(group.endpoint), minWidth: 9 } as const]
      : []),
    ...(varies((group) => group.scope)
      ? [{ head: 'SCOPE', value: (group: GroupStats) => group.scope, minWidth: 9 } as const]
      : []),
    { head: 'KIND', value: (group) => group.kind, minWidth: 6 },
    ...SHOWN_STATES.map((state): Column<GroupStats> => ({
      head: out.width < MIN_WIDTH_FOR_FULL_HEADS ? SHORT_STATES[state] : state.toUpperCase(),
      value: (group) => (group.states[state] === 0 ? '' : formatNumber(group.states[state])),
      paint: (_, text) => paintState(state, text, out),
      align: 'right',
      hideIfEmpty: true,
    })),
    { head: 'ATTEMPTS', value: (group) => formatNumber(group.attempts), align: 'right', dropOrder: 2 },
    {
      head: 'OLDEST OPEN',
      value: (group) => (group.oldestOpenAtMs === null ? '' : formatDuration(nowMs - group.oldestOpenAtMs)),
      align: 'right',
      dropOrder: 3,
      hideIfEmpty: true,
    },
    {
      head: 'NEXT WINDOW END',
      value: (group) => (group.windowEndsAtMs === null ? '' : formatRelativeTime(group.windowEndsAtMs, nowMs)),
      align: 'right',
      dropOrder: 4,
      hideIfEmpty: true,
    },
  ]
  return formatTable(columns, groups, out.width, (text) => out.paint('bold', text))
}

function createGroupStats({ endpoint, scope, kind }: EntryRow): GroupStats {
  const states: Record<ShownState, number> = {
    contradicted: 0,
    unknown: 0,
    accepted: 0,
    sending: 0,
    pending: 0,
    rejected: 0,
    canceled: 0,
    succeeded: 0,
  }
  return { endpoint, scope, kind, states, attempts: 0, oldestOpenAtMs: null, windowEndsAtMs: null }
}

function pickEarlier(a: number | null, b: number | null): number | null {
  if (a === null || b === null) return a ?? b
  return Math.min(a, b)
}
