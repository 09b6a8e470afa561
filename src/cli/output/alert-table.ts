import type { Alert, EntryAlert } from 'billonce/admin'
import { shortenKey } from './entry-table.ts'
import { formatDuration, pluralize } from './format.ts'
import type { Output } from './output.ts'
import { formatTable } from './table.ts'

export function formatAlertTable(alerts: readonly Alert[], out: Output, nowMs: number): string {
  return formatTable<Alert>(
    [
      { head: 'ALERT', value: ({ reason }) => reason, paint: (_, text) => out.paint('red', text) },
      { head: 'WHAT', value: describeSubject, minWidth: 16 },
      { head: 'DETAIL', value: forEntry(({ detail }) => detail), minWidth: 12, dropOrder: 1, hideIfEmpty: true },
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
    out.width,
    (text) => out.paint('bold', text),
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
