/** Groups entries by endpoint and scope. Each group needs its own client. */
import type { EntryState } from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import type { Config } from '../input/config.ts'
import { parseBaseUrl } from '../input/url.ts'
import { scanEntries } from './scan.ts'

export interface Group {
  readonly endpoint: string
  /** Whether the endpoint is an ID instead of a URL. */
  readonly endpointNamed: boolean
  readonly scope: string
}

export interface GroupFilter {
  readonly endpoint?: string | undefined
  readonly scope?: string | undefined
}

/** A group, with the number of its entries in the requested states. */
export type CountedGroup = Group & { readonly count: number }

/** Lists all groups that match the filter, including those with no entry in the given states. */
export async function countGroups(
  store: JournalStore,
  filter: GroupFilter,
  states?: readonly EntryState[],
): Promise<readonly CountedGroup[]> {
  const groups = new Map<string, Group & { count: number }>()
  for await (const { endpoint, endpointNamed, scope, state } of scanEntries(store, filter)) {
    const id = JSON.stringify([endpoint, scope])
    const group = groups.get(id) ?? { endpoint, endpointNamed, scope, count: 0 }
    if (!states || states.includes(state)) group.count += 1
    groups.set(id, group)
  }
  return [...groups.values()]
}

/** The endpoint and scope from the flags, with those of the config module as defaults. */
export function resolveGroupFilter(flags: GroupFilter, config: Config): GroupFilter {
  const { endpoint, scope, baseUrl } = config.options
  return {
    endpoint: flags.endpoint ?? endpoint ?? (baseUrl === undefined ? undefined : parseBaseUrl(baseUrl)),
    scope: flags.scope ?? scope,
  }
}
