/** `alerts`: lists what needs manual action, in all scopes of the journal and in the webhook inbox of its database. */
import { findAlerts } from 'billonce/admin'
import type { Alert, EntryAlert } from 'billonce/admin'
import type { FailingEvent } from 'billonce/inbox'
import type { Command } from 'commander'
import { CliError, EXIT } from '../errors.ts'
import type { ExitCode } from '../errors.ts'
import { ALERT_NEXT_STEPS, describeStep, mayLockOrder, SIGNED } from '../explain/alert.ts'
import { describeUrlFix, hasSendingCommand } from '../explain/wrong-url.ts'
import { addGroupFlags, OLDER_THAN_HELP, parseDurationArg, parseIntegerArg } from '../input/flags.ts'
import type { AlertFlags } from '../input/flags.ts'
import { withInbox } from '../journal/inbox.ts'
import { readJournalPlace } from '../journal/open.ts'
import { shortenKey } from '../output/entry-table.ts'
import { formatDuration, formatNumber, groupBy, pluralize, quoteForShell, wrapText } from '../output/format.ts'
import type { Output } from '../output/output.ts'
import { formatTable } from '../output/table.ts'
import { inSession } from '../session.ts'
import type { GlobalFlags, Session, SetExitCode } from '../session.ts'

/** The default number of rows in the table. It does not limit `--json`. */
const DEFAULT_LIMIT = 50
const MAX_LISTED_KEYS = 10
/** Alert details that name another cause. An alert has no HTTP status, so any other may come from a wrong URL. */
const UNRELATED_TO_URL = new Set(['no-credentials', 'onSettled', 'other-login', 'rate-limited', 'unauthorized'])

export function addAlertsCommand(program: Command, setExitCode: SetExitCode): void {
  addGroupFlags(program.command('alerts'))
    .description('List the money that needs a person, and exit with 1 if there is any')
    .option('--older-than <duration>', OLDER_THAN_HELP, parseDurationArg)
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

/** Prints one step for all alerts that need the same one. If an alert is alone in that, its commands name it. */
function formatNextSteps(alerts: readonly Alert[], width: number): string {
  const placeholders = { ref: '<key>', place: '', nextRevision: '<revision + 1>', isBulk: true }
  const urgency = Object.keys(ALERT_NEXT_STEPS)
  const byStep = groupBy(
    alerts.toSorted((a, b) => urgency.indexOf(a.reason) - urgency.indexOf(b.reason)),
    (alert) => `${alert.reason} ${describeStep(alert, placeholders)}`,
  )
  const steps = [...byStep.values()].map((group) => {
    const [alert] = group
    /** A value that all alerts of the group share, or else a placeholder. */
    const quote = (name: string): string => {
      const [value, ...others] = new Set(group.map((one) => String(Reflect.get(one, name))))
      return others.length === 0 ? quoteForShell(value ?? '', `<${name}>`) : `<${name}>`
    }
    const ref = 'source' in alert ? `${quote('source')} ${quote('id')} --account ${quote('account')}` : quote('key')
    const place = ['scope', 'endpoint'].map((name) => (quote(name) === `<${name}>` ? '' : ` --${name} ${quote(name)}`))
    const [revision, ...others] = new Set(group.map(forEntry((one) => String(one.revision + 1))))
    const nextRevision = revision && others.length === 0 ? revision : placeholders.nextRevision
    const step = `${alert.reason} (${formatNumber(group.length)}): ${describeStep(alert, { ref, place: place.join(''), nextRevision, isBulk: true })}`
    // The table does not show which of several steps for one reason belongs to an entry.
    const isAmbiguous = alerts.filter(({ reason }) => reason === alert.reason).length > group.length
    if (!isAmbiguous || !step.includes('<key>')) return step
    const keys = group.slice(0, MAX_LISTED_KEYS).map(forEntry(({ key }) => shortenKey(key)))
    const rest = group.length > keys.length ? ' and more; billonce show <key> prints the step for any entry' : ''
    return `${step}\nThis is for the keys ${keys.join(', ')}${rest}`
  })

  const toSend = [...byStep].flatMap(([step, group]) => (hasSendingCommand(step) ? group : []))
  const urlFix = describeUrlFix(
    toSend.flatMap((alert) => ('key' in alert && !UNRELATED_TO_URL.has(alert.detail) ? [alert.endpoint] : [])),
  )
  if (urlFix) steps.push(urlFix)
  if (toSend.length > 0)
    steps.push('Commands that send need your credentials: add --config or --header-env, as billonce help resume shows.')
  const exception = alerts.some(mayLockOrder) ? ", unless it is a customer's payment without a result" : ''
  if (alerts.some((alert) => 'key' in alert && !mayLockOrder(alert)))
    steps.push(`If you have dealt with an entry in another way${exception}:\n  billonce acknowledge <key> ${SIGNED}`)
  return wrapText(steps.join('\n\n'), width)
}

export function formatAlertTable(alerts: readonly Alert[], out: Output, nowMs: number): string {
  return formatTable<Alert>(
    [
      { head: 'ALERT', value: ({ reason }) => reason, paint: (_, text) => out.paint('red', text) },
      { head: 'WHAT', value: describeSubject, minWidth: 16 },
      {
        head: 'DETAIL',
        value: forEntry(({ detail, neverSent }) => (neverSent ? `${detail}, never sent` : detail)),
        minWidth: 12,
        dropOrder: 1,
        hideIfEmpty: true,
      },
      {
        head: 'AMOUNT',
        value: forEntry(({ amount, currency, quantity }) => `${amount ?? quantity ?? ''} ${currency ?? ''}`.trim()),
        align: 'right',
        dropOrder: 2,
        hideIfEmpty: true,
      },
      {
        head: 'AGE',
        value: (alert) => ('sinceMs' in alert ? formatDuration(nowMs - alert.sinceMs) : ''),
        align: 'right',
      },
      { head: 'SCOPE', value: forEntry(({ scope }) => scope), minWidth: 11, dropOrder: 3, hideIfEmpty: true },
      { head: 'KEY', value: forEntry(({ key }) => shortenKey(key)), hideIfEmpty: true },
    ],
    alerts,
    out,
  )
}

function describeSubject(alert: Alert): string {
  if (alert.reason === 'unreadable') return pluralize(alert.count, 'entry')
  return alert.reason === 'webhook-failing' ? `${alert.source} ${alert.id}` : `${alert.kind}:${alert.operationId}`
}

/** Wraps a cell formatter, so that the cell is empty for alerts about webhooks or unreadable entries. */
function forEntry(format: (alert: EntryAlert) => string): (alert: Alert) => string {
  return (alert) => ('key' in alert ? format(alert) : '')
}
