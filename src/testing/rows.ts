/** The fake server's table of writes, which its searches and status routes read. A row outlives its idempotency key. */
import type { Params, Route } from './routes.ts'
import { decodeSegments } from './wire.ts'

/** A condition of a search. */
export interface Filter {
  /** The name in the URL, such as `invoice` or `metadata[invoice]`. The write may have the value under another name. */
  readonly field: string
  readonly value: string
}

/** The request that has created a row. */
interface Origin {
  readonly route: Route
  readonly account: string
  readonly url: URL
  readonly params: Params
}

interface Row extends Origin {
  result: Params
  hasFailed: boolean
}

/** An operation ID such as `5` must not find every write of that size. */
const SIZE_FIELDS: ReadonlySet<string> = new Set(['amount', 'quantity'])

export class Rows {
  /** By the receipt's ID, oldest first. */
  readonly #rows = new Map<string, Row>()

  add(
    id: string,
    { route, account, url, params }: Origin,
    result: Params,
    { hasFailed }: { hasFailed: boolean },
  ): void {
    this.#rows.set(id, { route, account, url, params, result, hasFailed })
  }

  find(routes: readonly Route[], account: string, id: string): Params | undefined {
    const row = this.#list(routes, account).find(({ result }) => String(result['id']) === id)
    return row && toJson(row)
  }

  search(routes: readonly Route[], account: string, operationId: Filter, others: readonly Filter[]): Params[] {
    const matching = this.#list(routes, account).filter((row) => {
      const sent = listSentValues(row)
      const hasIdAnywhere = sent.some(({ field, value }) => value === operationId.value && !SIZE_FIELDS.has(field))
      const hasId = compareField(sent, operationId) ?? hasIdAnywhere
      return hasId && others.every((filter) => compareField(sent, filter) ?? true)
    })

    // The write may have had its operation ID only in the URL, but a client needs it in every row.
    return matching
      .map(toJson)
      .map((json) =>
        listValues(json).some(({ value }) => value === operationId.value)
          ? json
          : { ...json, operationId: operationId.value },
      )
  }

  /**
   * Gives an open write its result.
   *
   * @returns the ID of its effect in the ledger, and its receipt as it is now
   * @throws {RangeError} no write has this ID, or it has failed
   */
  settle(id: string, fields: Params, { hasFailed }: { hasFailed: boolean }): { effectId: string; receipt: Params } {
    // A route's receipt may replace the ID that the fake has given it.
    const [effectId, row] = [...this.#rows].find(([own, { result }]) => [own, String(result['id'])].includes(id)) ?? []
    if (effectId === undefined || !row)
      throw new RangeError(`No write has the ID ${id}. Pass the id of its receipt, as in api.ledger.effects[0].id`)
    if (row.hasFailed) throw new RangeError(`The write ${id} has already failed`)

    const { nextAction: _done, ...receipt } = row.result
    row.result = { ...receipt, ...fields }
    row.hasFailed = hasFailed
    return { effectId, receipt: row.result }
  }

  clear(): void {
    this.#rows.clear()
  }

  #list(routes: readonly Route[], account: string): Row[] {
    return [...this.#rows.values()].filter((row) => row.account === account && routes.includes(row.route))
  }
}

/** A row repeats the request, so that a route's `respond` need not copy the operation ID into its receipt. */
function toJson({ params, result }: Row): Params {
  return { ...params, ...result }
}

/** @returns whether the request had the filter's value in the filter's field; `undefined` if it had no such field */
function compareField(sent: readonly Filter[], filter: Filter): boolean | undefined {
  const name = filter.field.split(/[.[\]]/).findLast((part) => part !== '')
  const named = sent.filter(({ field }) => field === name)
  return named.length === 0 ? undefined : named.some(({ value }) => value === filter.value)
}

function listSentValues({ params, url }: Row): Filter[] {
  return [
    ...listValues(params),
    ...listValues(Object.fromEntries(url.searchParams)),
    ...listValues(decodeSegments(url.pathname)),
  ]
}

/** Lists the strings and numbers at any depth, each with the name of its own field. */
function listValues(json: unknown, field = ''): Filter[] {
  if (typeof json === 'string' || typeof json === 'number') return [{ field, value: String(json) }]
  return Object.entries(json ?? {}).flatMap(([name, value]) => listValues(value, name))
}
