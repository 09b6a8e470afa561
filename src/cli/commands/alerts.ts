/** `alerts`: lists what needs manual action, in all scopes of the journal and in the webhook inbox of its database. */
import { findAlerts } from 'billonce/admin'
import type { Alert } from 'billonce/admin'
import type { FailingEvent } from 'billonce/inbox'
import type { Command } from 'commander'
import { CliError, EXIT } from '../errors.ts'
import type { ExitCode } from '../errors.ts'
import { ALERT_NEXT_STEPS } from '../explain/alert.ts'
import { parseIntegerArg } from '../input/flag-values.ts'
import { addAlertFlags } from '../input/shared-flags.ts'
import type { AlertFlags } from '../input/shared-flags.ts'
import { withInbox } from '../journal/inbox.ts'
import { readJournalPlace } from '../journal/open.ts'
import { formatAlertTable } from '../output/alert-table.ts'
import { formatNumber, wrapText } from '../output/format.ts'
import { inSession } from '../session.ts'
import type { GlobalFlags, Session, SetExitCode } from '../session.ts'

/** The default number of rows in the table. It does not limit `--json`. */
const DEFAULT_LIMIT = 50

export function addAlertsCommand(program: Command, setExitCode: SetExitCode): void {
  addAlertFlags(program.command('alerts'))
    .description('List the money that needs a person, and exit with 1 if there is any')
    .option('-n, --limit <n>', 'at most this many rows, oldest first; 0 for all (default: 50)', parseIntegerArg)
    .addHelpText(
      'after',
      `
Run it from a cron job, and notify someone on any exit code but 0. An alert stays
until its cause is gone, or until billonce acknowledge. Failing webhooks are
included if the journal's database has an inbox, unless you filter by scope or
endpoint.

Examples:
  $ billonce alerts
  $ billonce alerts --older-than 2h --json`,
    )
    .action(inSession('reads', listAlerts, setExitCode))
}

async function listAlerts(
  { store, out, nowMs }: Session,
  flags: GlobalFlags & AlertFlags & { readonly limit?: number },
): Promise<ExitCode> {
  const { scope, endpoint, olderThan: olderThanMs, limit = DEFAULT_LIMIT } = flags
  const inbox =
    scope === undefined && endpoint === undefined ? { listFailing: () => listFailingWebhooks(flags) } : undefined
  const alerts = await findAlerts(store, { scope, endpoint, olderThanMs, inbox })
  if (out.json) for (const alert of alerts) await out.printJson(alert)
  else if (alerts.length === 0) out.note('No alerts.')
  else {
    const shown = limit > 0 ? alerts.slice(0, limit) : alerts
    await out.print(formatAlertTable(shown, out, nowMs))
    if (shown.length < alerts.length)
      out.note(`\n${formatNumber(limit)} of ${formatNumber(alerts.length)} alerts. All of them: --limit 0`)
    await out.print(`\n${formatNextSteps(alerts, out.textWidth)}`)
  }
  return alerts.length > 0 ? EXIT.attention : EXIT.ok
}

async function listFailingWebhooks(flags: GlobalFlags): Promise<readonly FailingEvent[]> {
  const { address } = readJournalPlace(flags.journal)
  if (address === undefined) return []
  // The inbox may be in its default place although the journal has its own schema or prefix.
  const isDefault = flags.schema === undefined && flags.prefix === undefined
  for (const place of isDefault ? [flags] : [flags, { ...flags, schema: 'public', prefix: 'billonce_' }]) {
    try {
      return await withInbox(address, place, 'read', (inbox) => inbox.listFailing())
    } catch (error) {
      if (!(error instanceof CliError) || error.details['isMissing'] !== true) throw error
    }
  }
  return []
}

function formatNextSteps(alerts: readonly Alert[], width: number): string {
  const lines = Object.entries(ALERT_NEXT_STEPS).flatMap(([reason, nextStep]) => {
    const count = alerts.filter((alert) => alert.reason === reason).length
    return count > 0 ? [`${reason} (${formatNumber(count)}): ${nextStep}`] : []
  })
  const acknowledge =
    'If you have dealt with an entry in another way: billonce acknowledge <key> --by <you> --why <reason>'
  return [...lines, ...(alerts.some((alert) => 'key' in alert) ? [acknowledge] : [])]
    .map((line) => wrapText(line, width))
    .join('\n')
}
