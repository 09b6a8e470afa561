/** Serves the fake Stripe, sends its webhooks, and injects faults between it and the backend. */
import { loseResponse, savedFailure } from 'billonce/testing'
import type { Fault as StripeFault, FaultTarget } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import type { RunningServer } from 'billonce/testing/server'
import { createStripe } from 'billonce/testing/stripe'
import type { Intent, Stripe, StripeEvent } from 'billonce/testing/stripe'
import type { Command, Fault, StripeSummary } from './panel-api.ts'
import type { StripeActivity } from './timeline.ts'

export interface Backend {
  readonly url: string
  /** Kills the process, and starts another. */
  restart(): Promise<void>
}

export class FakeStripe {
  /** Faults for the next payment. Each occurs once. */
  readonly armed: Set<Fault> = new Set()
  /** How many times each webhook is sent. */
  webhooks = 1
  readonly #stripe: Stripe
  readonly #backend: Backend
  readonly #endedAtMs = new Map<number, number>()
  readonly #killedDuring = new Set<number>()

  constructor(backend: Backend) {
    this.#backend = backend
    const ifArmed = (fault: Fault, kind: string): FaultTarget => ({ kind, when: () => this.armed.delete(fault) })
    const faults: StripeFault[] = [
      loseResponse(ifArmed('lose-create', 'create')),
      loseResponse(ifArmed('lose-confirm', 'confirm')),
      savedFailure(500, ifArmed('saved-error', 'confirm')),
    ]
    // This page has no Stripe.js, where a customer accepts a mandate. So its debit is a card that takes days.
    const cards = { pm_usBankAccount_processing: { takesDays: true } }
    this.#stripe = createStripe({ latencyMs: 150, faults, cards, onEvent: (event) => this.#sendWebhook(event) })
  }

  async listen(): Promise<RunningServer> {
    return await startServer({
      handle: async (request) => {
        const delivery = await this.#stripe.handle(request)
        for (const { number, sent } of this.#stripe.ledger.requests)
          if (sent && !this.#endedAtMs.has(number)) this.#endedAtMs.set(number, Date.now())
        // The card is charged, and the backend dies before it gets the response.
        if (request.url.endsWith('/confirm') && this.armed.delete('kill')) {
          const key = request.headers.get('idempotency-key')
          const recorded = this.#stripe.ledger.requests.findLast((candidate) => candidate.key === key)
          if (recorded) this.#killedDuring.add(recorded.number)
          await this.#backend.restart()
        }
        return delivery
      },
    })
  }

  execute(command: Command): void {
    if (command.type === 'arm') this.armed[command.isOn ? 'add' : 'delete'](command.fault)
    else if (command.type === 'webhooks') this.webhooks = command.times
    else if (command.type === 'next-day') this.#stripe.forgetKeys()
    else this.#stripe.settle(command.intent, command.result)
  }

  findActivity(order: string): StripeActivity & { readonly intents: readonly Intent[] } {
    const { events, ledger } = this.#stripe
    const isForOrder = ({ metadata }: Pick<Intent, 'metadata'>): boolean => metadata['order'] === order
    const intentEvents = events.filter(({ type }) => type.startsWith('payment_intent.'))
    const intentIds = new Set(intentEvents.map(({ data }) => String(data.object['id'])))
    const intents = [...intentIds].map((id) => this.#stripe.intent(id)).filter(isForOrder)
    const ids = [order, ...[...intents, ...ledger.sessions.filter(isForOrder)].map(({ id }) => id)]
    return {
      requests: ledger.requests.filter(({ path, body }) => ids.some((id) => (path + body).includes(id))),
      intents,
      charges: ledger.charges.filter(isForOrder),
      endedAtMs: this.#endedAtMs,
      killedDuring: this.#killedDuring,
    }
  }

  summarize(order: string): StripeSummary {
    const { requests, intents, charges } = this.findActivity(order)
    return {
      requests: requests.length,
      intents: intents.map(({ id, status }) => ({ id, status })),
      charges: charges.map(({ amount }) => amount),
    }
  }

  /** Nothing depends on webhooks, so a failed one is not retried. */
  #sendWebhook(event: StripeEvent): void {
    const send = async (): Promise<void> => {
      await fetch(await this.#stripe.webhook(event, { url: `${this.#backend.url}/billing/webhook` }))
    }
    for (let sent = 0; sent < this.webhooks; sent += 1) send().catch(() => {})
  }
}
