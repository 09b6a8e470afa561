/** The developer panel: switches for the API's faults, support's side, the ledger, and the events of this page's client. */
import type { BillingEvent } from 'billonce'
import { getSiteName } from './accounts.ts'
import type { ReportResult } from './alerts.ts'
import type { ApiState, FaultName, PanelAction, ReportSummary, RequestSummary } from './dev-api.ts'
import { byId, element, setText } from './dom.ts'

const SWITCHES: readonly { readonly name: FaultName; readonly label: string; readonly hint: string }[] = [
  { name: 'unreachable', label: 'API unreachable', hint: 'Connections are reset before a request is read' },
  { name: 'slow', label: 'Slow API', hint: 'Each visit takes five seconds' },
  { name: 'lose-response', label: 'Lose the next response', hint: 'The visit is billed, but the app gets no receipt' },
  { name: 'reject', label: 'Reject the next visit', hint: 'A final 400, as for a contract that has ended' },
]
const POLL_MS = 1_000
const MAX_ROWS = 30

export interface DevPanel {
  logEvent(event: BillingEvent): void
}

/** @param reportNow reports the phone's visits, however short their wait. `undefined` means that storage failed */
export function setUpDevPanel(reportNow: () => Promise<ReportResult | undefined>): DevPanel {
  const sheet = byId('dev-panel-sheet', HTMLDialogElement)
  const requests = byId('dev-panel-requests', HTMLElement)
  const events = byId('dev-panel-events', HTMLElement)
  const reports = byId('dev-panel-reports', HTMLElement)
  const reportResult = byId('dev-panel-report-result', HTMLElement)
  let shownReports = ''
  const eventRows: HTMLElement[] = []
  const switches = new Map(
    SWITCHES.map(({ name, label, hint }) => {
      const button = element(
        'button',
        { type: 'button', class: 'switch', role: 'switch', 'aria-checked': 'false' },
        element('span', { class: 'label' }, label, element('small', {}, hint)),
        element('span', { class: 'knob', 'aria-hidden': 'true' }),
      )
      button.addEventListener('click', () => {
        void sync({ name, on: button.getAttribute('aria-checked') !== 'true' })
      })
      return [name, button] as const
    }),
  )
  byId('dev-panel-switches', HTMLElement).append(...switches.values())

  const show = (state: ApiState | undefined): void => {
    setText(byId('dev-panel-count-requests', HTMLElement), state ? String(state.requests.length) : '–')
    setText(byId('dev-panel-count-effects', HTMLElement), state ? String(state.effects) : '–')
    setText(byId('dev-panel-count-minutes', HTMLElement), state ? String(state.minutes) : '–')
    for (const [name, button] of switches) {
      button.setAttribute('aria-checked', String(state?.faults.includes(name) === true))
      button.disabled = state === undefined
    }
    const rows = (state?.requests ?? []).toReversed().slice(0, MAX_ROWS).map(createRequestRow)
    const nothing = state ? 'No request has arrived.' : 'The server of this page does not respond.'
    requests.replaceChildren(...(rows.length > 0 ? rows : [element('li', { class: 'nothing' }, nothing)]))
    if (state) showReports(state.reports)
  }
  const showReports = (latest: readonly ReportSummary[]): void => {
    // A row that is replaced loses its focus, and a click in progress.
    if (shownReports === JSON.stringify(latest)) return
    shownReports = JSON.stringify(latest)

    const rows = latest.map((report) => createReportRow(report, () => void sync({ book: report.visit })))
    reports.replaceChildren(
      ...(rows.length > 0 ? rows : [element('li', { class: 'nothing' }, 'No report has arrived.')]),
    )
  }
  const sync = async (change?: PanelAction): Promise<void> => {
    try {
      const response = await fetch('dev-panel', change ? { method: 'POST', body: JSON.stringify(change) } : {})
      show(response.ok ? ((await response.json()) as ApiState) : undefined)
    } catch {
      show(undefined)
    }
  }
  let timer: ReturnType<typeof setInterval> | undefined
  byId('open-dev-panel', HTMLButtonElement).addEventListener('click', () => {
    setText(reportResult, '')
    sheet.showModal()
    void sync()
    clearInterval(timer)
    timer = setInterval(() => void sync(), POLL_MS)
  })
  const reportAll = async (): Promise<void> => {
    setText(reportResult, 'Reporting…')
    setText(reportResult, describeReport(await reportNow()))
    reportResult.scrollIntoView({ block: 'nearest' })
    await sync()
  }
  byId('dev-panel-report', HTMLButtonElement).addEventListener('click', () => void reportAll())
  sheet.addEventListener('close', () => clearInterval(timer))

  return {
    logEvent(event) {
      const key = 'key' in event && event.key !== undefined ? event.key : ''
      eventRows.unshift(createRow(event.atMs, event.type, describeEvent(event), key))
      eventRows.length = Math.min(eventRows.length, MAX_ROWS)
      events.replaceChildren(...eventRows)
    },
  }
}

function describeReport(result: ReportResult | undefined): string {
  if (!result) return 'The report has failed, because the browser’s storage is unavailable.'

  const { reported, failed } = result
  if (failed > 0) {
    const visits = failed === 1 ? '1 visit' : `${failed} visits`
    return `${visits} could not be reported. The API must be reachable, and a user signed in.`
  }
  if (reported === 0) return 'There is nothing new to report.'
  return reported === 1 ? '1 visit was reported.' : `${reported} visits were reported.`
}

function createReportRow(report: ReportSummary, book: () => void): HTMLElement {
  const { customer, minutes, cause, owner, reporter, isBooked } = report
  const who = owner === reporter ? owner : `${owner}, reported by ${reporter}`
  const what = `${getSiteName(customer)}, ${minutes} min`
  const button = element('button', { type: 'button' }, 'Book')
  button.addEventListener('click', book)

  return element(
    'li',
    { class: 'report' },
    element('span', { class: 'word' }, what, element('small', {}, who), element('small', {}, cause)),
    isBooked ? element('span', {}, 'Booked') : button,
  )
}

function createRequestRow({ atMs, key, account, did, response }: RequestSummary): HTMLElement {
  return createRow(atMs, did, `${response}${account === '' ? '' : `, ${account}`}`, key)
}

function createRow(atMs: number, title: string, facts: string, key: string): HTMLElement {
  return element(
    'li',
    {},
    element('time', {}, new Date(atMs).toLocaleTimeString('en-GB')),
    element('span', { class: 'word' }, title, ...(facts === '' ? [] : [element('small', {}, facts)])),
    element('code', {}, key.slice(0, 8)),
  )
}

function describeEvent(event: BillingEvent): string {
  switch (event.type) {
    case 'state':
      return `${event.from ?? 'new'} → ${event.to}${event.reason === undefined ? '' : `, ${event.reason}`}`
    case 'attempt-began':
      return `attempt ${event.attempt}`
    case 'attempt-ended':
      return [event.result, event.why, event.status].filter((part) => part !== undefined).join(', ')
    case 'held':
      return event.reason
    case 'left-alone':
      return `${event.count}, ${event.why}`
    case 'storage-fault':
      return `${event.step}, ${event.fault}`
    default:
      return ''
  }
}
