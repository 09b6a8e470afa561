/** A billing API that keeps a key for a day, and lists its rows by the caller's reference. It also runs in a browser. */
import { apiDialect } from 'billonce'
import type { ApiWrite } from 'billonce'
import type { Dialect } from 'billonce/extend'
import { DAY_MS } from '../../src/core/util/time.ts'

interface Row {
  readonly id: string
  readonly ref: string
  readonly customer?: string
  readonly quantity?: number
  readonly status: 'succeeded' | 'declined'
}

interface Description extends Pick<ApiWrite, 'method'> {
  readonly hasSearch?: boolean
}

export function describeSearchApi({ hasSearch = true, method }: Description = {}): Dialect {
  const route: ApiWrite = {
    method,
    path: '/bill',
    lookUp: hasSearch ? '/bill?ref={operationId}' : undefined,
    body: ({ amount, currency, customer, paymentMethod, quantity }, { operationId }) => ({
      ref: operationId,
      amount,
      currency,
      customer,
      paymentMethod,
      quantity,
    }),
    read: ({ json: { id, status } }) =>
      status === 'declined' ? { status: 'rejected' } : id && { status: 'succeeded', id },
  }
  return apiDialect({ name: 'shop', key: { header: 'Idempotency-Key' }, writes: { charge: route, usage: route } })
}

export class SearchApi {
  /** A status that is sent before the write is run, or what happens to the write before its response is lost. */
  fault: number | 'billed' | 'declined' | undefined
  /** The reference of each search. */
  readonly searched: (string | null)[] = []
  readonly #stored: { row: Row; key: string | null; atMs: number }[] = []
  #indexedCount = Infinity

  listBilled(ref: string): Row[] {
    return this.#stored.map(({ row }) => row).filter((row) => row.ref === ref && row.status === 'succeeded')
  }

  /** A customer's quantities in the order of their arrival. A gauge bills the last. */
  listValues(customer: string): number[] {
    return this.#stored.filter(({ row }) => row.customer === customer).map(({ row }) => Number(row.quantity))
  }

  /** The search no longer gets new rows. */
  stall(): void {
    this.#indexedCount = this.#stored.length
  }

  readonly fetch: typeof fetch = async (input, init) => {
    const request = new Request(input, init)
    if (request.method === 'GET') {
      const ref = new URL(request.url).searchParams.get('ref')
      const indexed = this.#stored.slice(0, this.#indexedCount).map(({ row }) => row)
      this.searched.push(ref)
      return Response.json(indexed.filter((row) => row.ref === ref))
    }

    const { fault } = this
    if (typeof fault === 'number') return Response.json({ error: 'unavailable' }, { status: fault })

    const key = request.headers.get('idempotency-key')
    const body = (await request.json()) as Pick<Row, 'ref'>
    const known = this.#stored.find((one) => one.key === key && Date.now() - one.atMs < DAY_MS)
    const status = fault === 'declined' ? 'declined' : 'succeeded'
    const row: Row = known?.row ?? { ...body, id: `row_${this.#stored.length + 1}`, status }
    if (!known) this.#stored.push({ row, key, atMs: Date.now() })

    if (fault) throw new TypeError('fetch failed')
    return Response.json(row, { status: row.status === 'declined' ? 402 : 200 })
  }
}
