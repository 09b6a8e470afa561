/** The application's other calls: usage, credits, plain charges, other customers' sales, and `cancel`. */
import { NotCancelableError } from 'billonce'
import type { BillingClient, BillingClientOptions, Outcome, SettledHandler } from 'billonce'
import type { WriteRequest } from './payment.ts'
import type { Write } from './plan.ts'
import type { World } from './world.ts'

/** A run of `onSettled`. The application ships if the status is `succeeded`. */
interface Result {
  readonly write: Write
  readonly outcome: Outcome
  readonly atMs: number
}

/** A call of `cancel` that has found its write. */
interface Cancellation {
  readonly write: Write
  readonly key: string
  /** `canceled`, or the state for which the call was refused. */
  readonly state: string
  readonly atMs: number
}

type Reference = Pick<Write, 'operationId' | 'scope'> & { readonly kind: string; readonly subject: string | null }

export function isRequestOf(write: Write, { kind, scope, invoice, meter }: WriteRequest): boolean {
  return write.kind === kind && write.scope === scope && write.operationId === invoice && write.meter === meter
}

export class Writes {
  /** Also the sales, and the charge of each invoice. */
  readonly all: Write[]
  /** The writes whose call has returned, so that the application counts on them. */
  readonly stored = new Set<Write>()
  readonly results: Result[] = []
  readonly cancellations: Cancellation[] = []
  readonly #world: World

  constructor(world: World) {
    const { plan, table } = world
    this.#world = world
    const invoices = table.ids.map((id): Write => ({ kind: 'charge', scope: table.getScope(id), operationId: id }))
    this.all = [...invoices, ...plan.setting.writes]
  }

  find({ kind, scope, operationId, subject }: Reference): Write {
    return this.all.find(
      (one) =>
        one.kind === kind &&
        one.scope === scope &&
        one.operationId === operationId &&
        (kind !== 'usage' || one.meter === subject),
    )!
  }

  ofInvoice(id: string): Write {
    return this.all.find(({ operationId }) => operationId === id)!
  }

  isSale(operationId: string): boolean {
    return operationId.includes('sale')
  }

  createHandlers(): BillingClientOptions['onSettled'] {
    const { line, plan } = this.#world
    const handle: SettledHandler = (outcome, { scope, subject }) => {
      const { kind, operationId, status } = outcome
      this.results.push({ write: this.find({ kind, scope, operationId, subject }), outcome, atMs: line.nowMs })
      this.#world.note(`onSettled: ${operationId} ${status}`)
    }
    return plan.setting.writes.length > 0 ? { charge: handle, credits: handle, usage: handle } : undefined
  }

  async call(who: number, write: Write, background: boolean): Promise<void> {
    await this.#world.repeatUntilDone(who, async (worker) => {
      const { status } = await worker.watch(send(worker.getClient(write.scope), write, background))
      worker.note(`the call of ${write.operationId} returns ${status}`)
      this.stored.add(write)
    })
  }

  /** Nobody buys anything while the whole API is down. */
  sell(who: number): void {
    const { api, plan } = this.#world
    if (api.faultOfAll) return

    const isAlike = (a: Write, b: Write): boolean => a.kind === b.kind && a.scope === b.scope
    const models = this.all.filter((write) => write === this.all.find((one) => isAlike(one, write)))

    for (const model of models) {
      const prefix = plan.setting.search === 'matches-prefix' && this.all.length % 2 ? `${model.operationId}-` : ''
      const sale: Write = { ...model, operationId: `${prefix}sale-${this.all.length}`, card: 'spare' }
      this.all.push(sale)
      void this.call(who, sale, false)
    }
  }

  /** If the call is refused, the application leaves its own data as it is. */
  async cancel(who: number, write: Write): Promise<void> {
    const { line, table } = this.#world
    const { kind, meter: subject, operationId: id, scope } = write

    await this.#world.repeatUntilDone(who, async (worker) => {
      const entry = await worker.watch(worker.getClient(scope).cancel({ kind, operationId: id, subject })).then(
        ({ key }) => ({ key, state: 'canceled' }),
        (error: unknown) => (error instanceof NotCancelableError ? error.entry : Promise.reject(error as Error)),
      )
      if (!entry) return

      worker.note(`cancel leaves ${id} ${entry.state}`)
      this.#world.count(`cancel leaves ${entry.state}`)
      this.cancellations.push({ write, ...entry, atMs: line.nowMs })
      if (entry.state === 'canceled' && table.ids.includes(id) && table.get(id).status === 'open')
        table.update(id, { status: 'void' })
    })
  }
}

function send(client: BillingClient, write: Write, background: boolean): Promise<{ readonly status: string }> {
  const { card, kind, meter = '', operationId } = write
  const options = { operationId, background }

  if (kind === 'usage') return client.recordUsage({ meter, quantity: 3 }, options)
  if (kind === 'credits') return client.consumeCredits({ account: 'main', amount: 3 }, options)
  return client.charge({ amount: 5000, currency: 'usd', paymentMethod: card }, options)
}
