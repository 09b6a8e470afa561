/** A billing API that keeps a key for a day, and lists its rows by the caller's reference. Each tenant has an account. */
import { DAY_MS } from '../../src/core/util/time.ts'

interface Body {
  readonly order?: string
  readonly metadata?: { readonly invoice?: string }
  /** `bad…` is declined, `debit` stays `processing`, and `3ds` needs 3-D Secure. */
  readonly card?: string
  readonly customer?: string
  readonly meter?: string
  readonly amount?: number
  readonly quantity?: number | string
}

export interface Row extends Body {
  readonly id: string | number
  readonly path: string
  readonly account: string
  readonly createdAtMs: number
  status: 'paid' | 'declined' | 'processing' | 'requires_action'
  [field: string]: unknown
}

/** What one write meets. */
export interface Fault {
  /** The status of a response that is not the API's result. */
  readonly status: number
  /** Its body. Without one, it is a gateway's page. */
  readonly json?: object
  /** The write takes effect first. */
  readonly arrives?: true
  readonly freesKey?: true
  /** The money has moved, but the route keeps no row. */
  readonly rollsBack?: true
  readonly startsOutage?: true
}

/** The write takes effect, and the outage begins before its response. */
export const CUT_OFF: Fault = { status: 504, arrives: true, startsOutage: true }

/** Returns the body of a search, or a whole response. It gets the account's rows of the requested path. */
export type Search = (rows: readonly Row[], order: string) => unknown

export function getOrder({ order, metadata }: Body): string | undefined {
  return order ?? metadata?.invoice
}

export function filterByOrder(rows: readonly Row[], order: string): Row[] {
  return rows.filter((row) => getOrder(row) === order)
}

export const searchExactly: Search = (rows, order) => ({ data: filterByOrder(rows, order) })

export class SearchApi {
  readonly rows: Row[] = []
  /** Every write, including those that were turned away. */
  readonly writes: { readonly order: string | undefined; readonly key: string }[] = []
  /** The order of every search, including those that were turned away. */
  readonly searches: string[] = []
  /** The status with which a gateway responds to every request. */
  down: number | undefined
  /** Each of the next writes takes one. */
  faults: Fault[] = []
  /** A status with which every write for an order fails. */
  readonly failing = new Map<string, number>()
  readonly declines = new Set(['bad', 'bad-too'])
  marksReplays = false
  search: Search = searchExactly
  createId = (_body: Body, _account: string): string | number => `row_${this.rows.length + 1}`
  readonly #byKey = new Map<string, { readonly text: string; readonly row: Row }>()
  readonly #rolledBack = new Set<Row>()

  /** The rows that have moved money, such as `old 5000` or `exports 3`. */
  listBilled(order: string | undefined, account: string): string[] {
    return this.rows
      .filter((row) => getOrder(row) === order && row.account === account && row.status === 'paid')
      .map(({ amount, card, meter, path, quantity }) => `${card ?? meter ?? path} ${amount ?? quantity}`)
  }

  /** A customer's quantities in the order of their arrival. A gauge bills the last. */
  listValues(customer: string | undefined, account: string): number[] {
    return this.rows
      .filter((row) => row.customer === customer && row.account === account)
      .map(({ quantity }) => Number(quantity))
  }

  /** Replaces the search for one order, so that its controls are still found. */
  searchFor(order: string, search: Search): void {
    this.search = (rows, asked) => (asked === order ? search : searchExactly)(rows, asked)
  }

  /** The key of each write for an order. */
  listKeys(order: string): string[] {
    return this.writes.filter((write) => write.order === order).map(({ key }) => key)
  }

  countSearches(order: string): number {
    return this.searches.filter((searched) => searched === order).length
  }

  readonly fetch: typeof fetch = async (input, init) => {
    const request = input instanceof Request && !init ? input : new Request(input, init)
    const { pathname, searchParams } = new URL(request.url)
    const path = pathname.slice(1)
    const account = request.headers.get('authorization') ?? ''

    if (request.method === 'GET') return await this.#list(path, account, searchParams.get('order') ?? '')
    return this.#write(path, account, request.headers.get('idempotency-key') ?? '', await request.text())
  }

  /** `ledger` lists the rows of all paths. */
  async #list(path: string, account: string, order: string): Promise<Response> {
    this.searches.push(order)
    if (this.down) return createError({ status: this.down })

    const isListed = (row: Row): boolean =>
      row.account === account && [row.path, 'ledger'].includes(path) && !this.#rolledBack.has(row)
    const body: unknown = await this.search(this.rows.filter(isListed), order)
    return body instanceof Response ? body : Response.json(body)
  }

  #write(path: string, account: string, key: string, text: string): Response {
    const body = JSON.parse(text) as Body
    const order = getOrder(body)
    this.writes.push({ order, key })

    const failure = this.down ?? this.failing.get(order ?? '')
    if (failure) return createError({ status: failure })

    const fault = this.faults.shift()
    if (fault?.startsOutage) this.down = 503
    if (fault && !fault.arrives) return createError(fault)

    const stored = this.#byKey.get(key)
    const known = stored && Date.now() < stored.row.createdAtMs + DAY_MS ? stored : undefined
    if (known && known.text !== text)
      return Response.json({ error: { code: 'idempotency_key_reused' } }, { status: 422 })

    const row = known?.row ?? this.#addRow(path, account, body)
    if (!fault?.freesKey) this.#byKey.set(key, { text, row })
    if (fault?.rollsBack) this.#rolledBack.add(row)
    if (fault) return createError(fault)

    const headers = known && this.marksReplays ? { 'idempotent-replayed': 'true' } : {}
    return Response.json(row, { status: row.status === 'declined' ? 402 : 200, headers })
  }

  #addRow(path: string, account: string, body: Body): Row {
    const { card = '' } = body
    const statuses: Record<string, Row['status']> = { debit: 'processing', '3ds': 'requires_action' }
    const status = this.declines.has(card) ? 'declined' : (statuses[card] ?? 'paid')

    const row: Row = { ...body, id: this.createId(body, account), path, account, status, createdAtMs: Date.now() }
    this.rows.push(row)
    return row
  }
}

function createError({ json, status }: Fault): Response {
  return json ? Response.json(json, { status }) : new Response(`<html>${status}</html>`, { status })
}
