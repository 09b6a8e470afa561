/** Support's side: the visits that phones have reported as stuck, and their repair. */
import type { EntryAlert } from 'billonce/admin'
import type { FakeApi } from 'billonce/testing'
import { accounts } from './accounts.ts'
import type { Account } from './accounts.ts'
import type { ReportSummary } from './dev-api.ts'

export interface Report {
  readonly alert: EntryAlert
  /** The request's body, as the phone has stored it. */
  readonly body: string
}

export interface Office {
  receive(report: Report, reporter: Account): void
  list(): ReportSummary[]
  /** Only a person calls this, because a report can name any account. */
  book(visit: string): Promise<void>
  clear(): void
}

export function createOffice(api: FakeApi): Office {
  const reports = new Map<string, Report & { readonly owner: Account; readonly reporter: Account }>()

  return {
    receive(report, reporter) {
      const owner = accounts.find(({ scope }) => scope === report.alert.scope)
      if (!owner) throw new Error('The report names no account.')
      reports.set(report.alert.operationId, { ...report, owner, reporter })
    },
    list: () =>
      [...reports].map(([visit, { alert, body, owner, reporter }]) => {
        const { customer, quantity } = JSON.parse(body) as { customer: string; quantity: number }
        const isBooked = api.ledger.effectsOf({ key: visit }).length > 0
        const cause = `${alert.reason}, ${alert.detail}`
        return { visit, customer, minutes: quantity, cause, owner: owner.name, reporter: reporter.name, isBooked }
      }),
    async book(visit) {
      const report = reports.get(visit)
      if (!report) return

      // The phone's own route, without an idempotency key. The visit's ID in the body keeps it from being billed twice.
      const headers = { authorization: `Bearer ${report.owner.token}`, 'content-type': 'application/json' }
      await api.fetch('http://office/v1/usage', { method: 'POST', headers, body: report.body })
    },
    clear: () => reports.clear(),
  }
}
