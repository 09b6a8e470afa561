/** Gives all alerts that have the same advice one step, and decides where it may offer `retry --all`. */
import type { Alert, EntryAlert } from 'billonce/admin'
import type { JournalEntry } from 'billonce/extend'
import type { SearchStatus } from '../journal/search-status.ts'
import { shortenKey } from '../output/entry-table.ts'
import { formatNumber } from '../output/format.ts'
import { listCommands } from './advice.ts'
import type { Advice, Step } from './advice.ts'
import { adviseOnAlert, ALERT_NAMES, FAILING_WEBHOOK, UNREADABLE } from './alert.ts'
import type { Invocation } from './invocation.ts'
import { addSearchAdvice, toSearchCase } from './search.ts'

const MAX_LISTED_KEYS = 10

/** It keeps each distinct advice once, and no entry, because an outage can leave a million alerts. */
export class AlertSteps {
  readonly #distinct = new Map<string, Advice>()
  readonly #byAlert = new Map<Alert, Advice>()

  add(alert: EntryAlert, entry: JournalEntry): void {
    const advice = adviseOnAlert(alert, entry)
    const id = JSON.stringify(advice)
    const shared = this.#distinct.get(id) ?? advice

    this.#distinct.set(id, shared)
    this.#byAlert.set(alert, shared)
  }

  /** The most urgent comes first. Each alert about an entry must have been added. */
  list(
    alerts: readonly Alert[],
    invocations: Readonly<Record<'journal' | 'inbox', Invocation>>,
    searches: ReadonlyMap<Alert, SearchStatus>,
  ): Step[] {
    return ALERT_NAMES.flatMap((name) => {
      const isWebhook = name === 'webhook-failing'
      const invocation = isWebhook ? invocations.inbox : invocations.journal
      const byAdvice = Map.groupBy(
        alerts.filter(({ reason }) => reason === name),
        (alert) => this.#byAlert.get(alert) ?? (isWebhook ? FAILING_WEBHOOK : UNREADABLE),
      )

      const groups = [...byAdvice].flatMap(([usual, withSameAdvice]) =>
        Array.from(Map.groupBy(withSameAdvice, (alert) => toSearchCase(searches.get(alert))).values(), (group) => {
          const statuses = group.flatMap((alert) => searches.get(alert) ?? [])
          return { advice: addSearchAdvice(usual, statuses), group }
        }),
      )

      return groups.map(({ advice, group }) => {
        const others = groups.filter((other) => other.group !== group).map((other) => other.advice)
        return { ...buildStep(name, group, advice, others), invocation }
      })
    })
  }
}

/** @param others the advice for the other alerts of this name, which `retry --all` cannot tell from these */
function buildStep(name: string, group: Alert[], advice: Advice, others: readonly Advice[]): Omit<Step, 'invocation'> {
  const wantsAll = group.length > 1 && advice.bulkRetry === 'safe'
  const offersAll = wantsAll && !others.some(({ bulkRetry }) => bulkRetry === 'unsafe')
  const sendsOthers = offersAll && others.some(({ bulkRetry }) => bulkRetry !== undefined)
  const hasManyResults = group.length > MAX_LISTED_KEYS && listCommands(advice).includes('not-applied')

  const checks = [
    ...(advice.checks ?? []),
    sendsOthers && `Follow the other steps for ${name} first, because retry --all also sends their writes.`,
    offersAll &&
      'Make the choice below for each entry. List the alerts again just before you run retry --all, because it also sends the writes of newer alerts.',
  ]
  const notes = [
    ...(advice.notes ?? []),
    wantsAll &&
      !offersAll &&
      'Once you have resolved the charges that may have been made, this step offers one command that sends all of its writes.',
    // The table does not show which of several steps belongs to an entry.
    others.length > 0 && describeKeys(group),
    hasManyResults &&
      'Check each entry, because their results can differ. To then record many results with one command, see billonce help evidence.',
  ]

  return {
    label: `${name} (${formatNumber(group.length)}): `,
    advice: { ...advice, checks, notes },
    target: { items: group, all: offersAll ? name : undefined },
  }
}

function describeKeys(alerts: readonly Alert[]): string {
  const keys = alerts.slice(0, MAX_LISTED_KEYS).flatMap((alert) => ('key' in alert ? shortenKey(alert.key) : []))
  const rest = alerts.length > keys.length ? ' and more. For any entry, billonce show prints its step.' : ''
  return `This step is for the ${keys.length === 1 ? 'key' : 'keys'} ${keys.join(', ')}${rest}`
}
