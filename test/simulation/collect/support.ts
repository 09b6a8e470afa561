/**
 * A person who answers alerts. They look the truth up at the API and in the table, and then take one of the choices that
 * `billonce alerts` prints. They run only a command that the printed step offers, unless they are careless.
 */
import type { BillingClient } from 'billonce'
import { acknowledgeAlert, findAlerts, recordEvidence, retryOperation } from 'billonce/admin'
import type { EntryAlert } from 'billonce/admin'
import type { JournalEntry } from 'billonce/extend'
import { listCommands } from '../../../src/cli/explain/advice.ts'
import { adviseOnAlert } from '../../../src/cli/explain/alert.ts'
import { seeded } from '../../support/seeded.ts'
import { isOpen } from './payment.ts'
import type { Write } from './plan.ts'
import { Worker } from './worker.ts'
import type { World } from './world.ts'

const SIGNED = { by: 'Ada', why: 'checked' }
/** Long enough for a search to settle the write between reading its alert and acting on it. */
const MAX_HESITATION_MS = 120_000

/** One alert, while support works on it. */
interface Ticket {
  readonly alert: EntryAlert
  readonly entry: JournalEntry
  readonly commands: readonly string[]
  readonly write: Write
  /** The client of the command line, with the application's config. */
  readonly client: BillingClient
  readonly random: () => number
}

function findRetry({ commands }: Ticket): string | undefined {
  return commands.find((name) => name.startsWith('retry'))
}

export class Support {
  /** Every alert that support has seen. */
  readonly alerts: EntryAlert[] = []
  /** The payments whose order support has shipped. */
  readonly shipped = new Set<string>()
  /** When support began to record "not applied" for a charge without a result. */
  readonly decisions: { readonly invoice: string; readonly key: string; readonly atMs: number }[] = []
  /** The writes that support has billed by hand, without closing an invoice. */
  readonly handBills: Write[] = []
  /** When support had acknowledged `unknown`, or recorded "not applied". */
  readonly takeovers: {
    readonly write: Write
    readonly key: string
    readonly fromMs?: number
    readonly atMs: number
  }[] = []
  isBusy = false
  readonly #world: World

  constructor(world: World) {
    this.#world = world
  }

  /** @param olderThanMs as the flag `--older-than` */
  async listAlerts(olderThanMs?: number): Promise<EntryAlert[]> {
    const alerts = (await findAlerts(this.#world.store, { olderThanMs })).filter((alert) => 'key' in alert)
    for (const { reason } of alerts) this.#world.count(`alert ${reason}`)

    this.alerts.push(...alerts)
    return alerts
  }

  async answerAlerts(choice: number): Promise<void> {
    if (this.isBusy) return
    this.isBusy = true

    const random = seeded(choice)
    const command = new Worker(this.#world, undefined)
    for (const alert of await this.listAlerts(0)) {
      const entry = (await this.#world.store.get(alert.endpoint, alert.key))!
      const commands = listCommands(adviseOnAlert(alert, entry))
      command.note(`alert ${alert.reason} ${alert.detail} for ${alert.operationId} (${alert.key.slice(0, 4)})`)

      const write = this.#world.writes.find(alert)
      const client = command.getClient(alert.scope)
      if (this.#world.plan.setting.isSupportCareless && alert.reason === 'unknown')
        await command.sleep(random() * MAX_HESITATION_MS)

      // A command may be refused, for example because it comes too early. The alert then stays for the next visit.
      await this.#answer({ alert, entry, commands, write, client, random }).catch((error: unknown) => {
        if (!(error instanceof Error && 'code' in error)) throw error
        command.note(`is refused: ${error.message}`)
      })
    }

    await command.billing.close()
    this.isBusy = false
  }

  async #answer(ticket: Ticket): Promise<void> {
    const { alert, commands, entry, random } = ticket
    const { plan, table } = this.#world
    const id = alert.operationId

    const mayTakeOver = plan.setting.isSupportCareless && entry.state === 'unknown' && !alert.isCheckoutTry
    if (mayTakeOver && random() < 0.5) return await this.#takeOver(ticket)
    if (alert.reason === 'not-owed') return await this.#keepOrRefund(ticket)
    if (alert.detail === 'zero-amount') return this.#close(id)
    if (alert.detail === 'no-card') return random() < 0.5 ? this.#close(id) : this.#getCard(ticket)
    if (['invoice-changed', 'needs-job'].includes(alert.detail))
      return random() < 0.5 ? this.#close(id) : this.#runJob(ticket)
    if (alert.reason === 'callback-due') return

    const asksForResult = commands.includes('not-applied') && commands.some((name) => name.startsWith('applied'))
    if (asksForResult && (entry.state !== 'rejected' || entry.contradiction)) return await this.#recordResult(ticket)
    if (alert.reason === 'action-required') return await this.#endOrPassOnLink(ticket)

    if (alert.reason !== 'rejected' && alert.reason !== 'expired' && alert.reason !== 'unknown') return
    if (!table.ids.includes(id)) return await this.#billUnpaidWrite(ticket)
    if (alert.isCheckoutTry || table.get(id).status !== 'open') return await this.#acknowledge(ticket)
    await this.#billUnpaid(ticket)
  }

  async #keepOrRefund(ticket: Ticket): Promise<void> {
    const { api, table } = this.#world
    const id = ticket.alert.operationId
    const payment = api.payments.find((one) => one.id === ticket.alert.detail)!
    const { status, paymentId } = table.get(id)

    const canKeep = payment.status === 'paid' && status !== 'paid'
    if ((status === 'paid' && paymentId === payment.id) || (canKeep && ticket.random() < 0.4)) {
      this.#act('keeps a payment')
      table.update(id, { status: 'paid', paymentId: payment.id, amount: payment.request.amount })
      this.shipped.add(payment.id)
    } else {
      this.#act('refunds a payment')
      payment.status = 'refunded'
      this.#close(id)
    }
    await this.#acknowledge(ticket)
  }

  async #recordResult(ticket: Ticket): Promise<void> {
    const { api, line, table } = this.#world
    const { key, operationId: id, isCheckoutTry } = ticket.alert
    const isInvoice = table.ids.includes(id) && !isCheckoutTry
    const payment = api.findByKey(key)

    if (payment?.status === 'paid') {
      this.#act('records applied')
      const receipt = { id: payment.id, ...(isCheckoutTry && { amount: payment.request.amount, currency: 'usd' }) }
      await recordEvidence(ticket.client, { key }, { source: 'decision', ...SIGNED, found: 'applied', receipt })
      return
    }

    // "It had no effect and never will" has to be true.
    if (api.requests.some((request) => request.key === key && request.isInTransit)) return
    if (payment) api.end(payment, 'declined')

    const billsByHand = isInvoice && ticket.random() < 0.35
    if (billsByHand) this.#billByHand(id)

    this.#act('records not applied')
    const atMs = line.nowMs
    await recordEvidence(ticket.client, { key }, { source: 'decision', ...SIGNED, found: 'not-applied' })
    if (ticket.entry.state === 'unknown') this.decisions.push({ invoice: id, key, atMs })
    this.takeovers.push({ write: ticket.write, key, fromMs: atMs, atMs: line.nowMs })

    // Otherwise the alert `rejected` has to remind them.
    if (!billsByHand && isInvoice && ticket.random() < 0.4) this.#runJob(ticket)
  }

  /** Only acknowledges the alert, and then ships or bills by hand. An unpaid invoice stays open. */
  async #takeOver(ticket: Ticket): Promise<void> {
    const { api, line, table } = this.#world
    const { alert, client, write } = ticket
    const { key, operationId: id } = alert
    const payment = api.findByKey(key)
    const row = table.ids.includes(id) ? table.get(id) : undefined

    const isInFlight = api.requests.some((request) => request.key === key && request.isInTransit)
    const isNotOwed = row && (row.status !== 'open' || row.amount !== payment?.request.amount)
    if (isInFlight || (payment && (isOpen(payment) || (payment.status === 'paid' && isNotOwed))))
      return await this.#recordResult(ticket)

    // The alert may have ended since it was read.
    if (!(await acknowledgeAlert(client, alert, SIGNED))) return
    this.takeovers.push({ write, key, atMs: line.nowMs })

    if (payment?.status === 'paid') {
      this.#act('only acknowledges, and ships by hand')
      if (row) table.update(id, { status: 'paid', paymentId: payment.id, amount: payment.request.amount })
      this.shipped.add(payment.id)
    } else if (!row || row.status === 'open') {
      this.#act('only acknowledges, and bills by hand')
      this.handBills.push(write)
    }
  }

  /** Support believes `rejected` and `expired`, so a wrong one shows as a second bill. */
  async #billUnpaidWrite(ticket: Ticket): Promise<void> {
    const { alert, client, write } = ticket
    if (alert.reason === 'unknown') {
      // Either the API has accepted no attempt, or a search has settled the write since its alert was listed.
      if (ticket.entry.state === 'unknown' && findRetry(ticket)) await this.#retry(ticket)
      return
    }

    if (alert.reason === 'expired') await client.cancel({ key: alert.key })

    this.#act('bills by hand')
    this.handBills.push(write)
    await this.#acknowledge(ticket)
  }

  async #endOrPassOnLink(ticket: Ticket): Promise<void> {
    const { api, plan, table } = this.#world
    const payment = api.findByKey(ticket.alert.key)
    if (payment?.status !== 'requires_action') return

    const { status, amount, paymentMethod } = table.get(ticket.alert.operationId)
    if (status === 'open' && amount === payment.request.amount && paymentMethod === payment.request.card)
      return plan.setting.hasOnActionRequired ? this.#runJob(ticket) : undefined

    this.#act('cancels 3-D Secure')
    api.end(payment, 'declined')
    await this.#acknowledge(ticket)
  }

  /** The charge of an open invoice has ended unpaid. */
  async #billUnpaid(ticket: Ticket): Promise<void> {
    const { alert, entry, random } = ticket
    const { table } = this.#world
    const id = alert.operationId
    const roll = random()

    if (roll < 0.3 || table.get(id).amount === 0) {
      this.#billByHand(id)
      return await this.#acknowledge(ticket)
    }

    if (findRetry(ticket) && (roll < 0.65 || entry.state === 'unknown')) return await this.#retry(ticket)

    if (alert.retryObstacles?.includes('declined') || table.get(id).paymentMethod === null) return this.#getCard(ticket)

    // "If an attempt was declined or rejected with a 4xx, set mayRetryAt to now first."
    if (entry.state === 'rejected' && entry.attempts.some(({ status }) => status !== undefined && status >= 400))
      table.giveCard(id, table.get(id).paymentMethod)
    this.#runJob(ticket)
  }

  async #retry(ticket: Ticket): Promise<void> {
    const { alert, client } = ticket
    const options = { ...SIGNED, keepAlert: true, notSentElsewhere: findRetry(ticket) === 'retry-unshared' }

    this.#act('retries')
    await this.#world.ask('retry', alert.operationId, () => retryOperation(client, { key: alert.key }, options))
  }

  #getCard(ticket: Ticket): void {
    this.#act('gets a card')
    this.#world.table.giveCard(ticket.alert.operationId, 'spare')
    this.#runJob(ticket)
  }

  #runJob({ alert, random }: Ticket): void {
    this.#act('runs the job')
    void this.#world.runJob(0, alert.operationId, random() < 0.5)
  }

  #billByHand(id: string): void {
    const { status, amount } = this.#world.table.get(id)
    if (status !== 'open' || amount === 0) return this.#close(id)

    this.#act('bills by hand')
    this.#world.table.payOutside(id, 'hand')
  }

  #close(id: string): void {
    if (this.#world.table.get(id).status === 'open') this.#world.table.update(id, { status: 'void' })
  }

  async #acknowledge({ alert, client, commands }: Ticket): Promise<void> {
    if (!commands.includes('acknowledge')) return

    this.#act('acknowledges')
    await acknowledgeAlert(client, alert, SIGNED)
  }

  #act(action: string): void {
    this.#world.hasNeededPerson = true
    this.#world.note(`support ${action}`)
    this.#world.count(`support ${action}`)
  }
}
