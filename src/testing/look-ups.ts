/** The fake server's GET routes: the search by operation ID, and the status of one write. */
import { warnOnce } from '../core/util/warn-once.ts'
import type { Responses } from './responses.ts'
import { findRoute, withoutSlash, type Route } from './routes.ts'
import type { Filter, Rows } from './rows.ts'
import { decodeSegments, type FakeResponse } from './wire.ts'

/** What a GET asks for. Several routes may share a path, as spends and their refunds share a ledger. */
export type LookUp = { readonly routes: readonly Route[] } & (
  | { readonly type: 'search'; readonly operationId: Filter; readonly others: readonly Filter[] }
  | { readonly type: 'status'; readonly id: string }
  /** A search with several parameters, at a route without `lookUp`. */
  | { readonly type: 'ambiguous' }
)

/** The value that a URL has in place of a placeholder. */
interface Capture extends Filter {
  readonly placeholder: string
}

const PLACEHOLDER = /\{([^{}]+)\}/

/** @throws {RangeError} a path lacks its placeholder, so no request would ever match it */
export function assertLookUpPaths({ lookUp, statusPath }: Route): void {
  if (lookUp !== undefined && !String(lookUp).includes('{operationId}'))
    throw new RangeError("lookUp must be a path with {operationId}, such as '/invoices/{operationId}/payments'")
  if (statusPath !== undefined && !String(statusPath).includes('{id}'))
    throw new RangeError("statusPath must be a path with {id}, such as '/payments/{id}'")
}

/** @returns `undefined` if no route has a search or a status at this URL */
export function readLookUp(routes: Readonly<Record<string, Route>>, url: URL): LookUp | undefined {
  // Searches go first, because `/payments/search` also matches `/payments/{id}`.
  const search = matchRoutes(routes, 'lookUp', url)
  const operationId = search.captures.find(({ placeholder }) => placeholder === 'operationId')
  if (operationId) {
    const others = search.captures.filter((capture) => capture !== operationId)
    return { type: 'search', routes: search.routes, operationId, others }
  }

  const status = matchRoutes(routes, 'statusPath', url)
  const id = status.captures.find(({ placeholder }) => placeholder === 'id')
  if (id) return { type: 'status', routes: status.routes, id: id.value }

  const route = findRoute(routes, url.pathname)
  const [first, second] = [...url.searchParams].map(([field, value]) => ({ field, value }))
  if (!route || route.lookUp !== undefined || !first) return undefined
  if (second) return { type: 'ambiguous', routes: [route] }
  return { type: 'search', routes: [route], operationId: first, others: [] }
}

export function serveLookUp(lookUp: LookUp, account: string, rows: Rows, responses: Responses): FakeResponse {
  switch (lookUp.type) {
    case 'search': {
      const found = rows.search(lookUp.routes, account, lookUp.operationId, lookUp.others)
      return responses.json(200, JSON.stringify(found))
    }
    case 'status': {
      const found = rows.find(lookUp.routes, account, lookUp.id)
      if (found) return responses.json(200, JSON.stringify(found))
      return responses.problem(404, 'not_found', 'No write has this ID.')
    }
    case 'ambiguous': {
      const problem =
        "The fake API cannot tell which parameter of a search is the operation ID. Copy the dialect's lookUp to the fake's route."
      // The client does not show the body of a failed search.
      warnOnce(problem)
      return responses.problem(400, 'search_ambiguous', problem)
    }
  }
}

function matchRoutes(
  routes: Readonly<Record<string, Route>>,
  option: 'lookUp' | 'statusPath',
  url: URL,
): { routes: Route[]; captures: readonly Capture[] } {
  const matches = Object.values(routes).flatMap((route) => {
    const template = route[option]
    const captures = template === undefined ? undefined : matchUrl(template, url)
    return captures ? [{ route, captures }] : []
  })
  return { routes: matches.map(({ route }) => route), captures: matches[0]?.captures ?? [] }
}

/** As for a write, only the end of the path has to match, so that any base path is accepted. */
function matchUrl(template: string, { pathname, searchParams }: URL): Capture[] | undefined {
  const [path = '', query = ''] = withoutSlash(template).split('?')
  const patterns = path.split('/')
  const segments = decodeSegments(pathname).slice(-patterns.length)

  const matches = [
    ...patterns.map((pattern, index) => matchText(pattern, segments[index] ?? '')),
    ...[...new URLSearchParams(query)].map(([name, pattern]) => matchText(pattern, searchParams.get(name) ?? '', name)),
  ]
  return matches.every((captures) => captures !== undefined) ? matches.flat() : undefined
}

/** Matches one segment, or the value of the query's `parameter`. */
function matchText(pattern: string, text: string, parameter?: string): Capture[] | undefined {
  // After the split, the odd parts are the names of the placeholders.
  const parts = pattern.split(PLACEHOLDER)
  const source = parts.map((part, index) => (index % 2 === 1 ? '(.+)' : part.replace(/\W/g, '\\$&'))).join('')
  const placeholders = parts.filter((_, index) => index % 2 === 1)

  const values = new RegExp(`^${source}$`).exec(text)?.slice(1)
  return values?.map((value, index) => {
    const placeholder = placeholders[index] ?? ''
    return { placeholder, field: parameter ?? placeholder, value }
  })
}
