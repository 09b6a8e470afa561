/**
 * Decides which entries may be sent with the given credentials. If the credentials could belong to another server or
 * account, the command stops and asks: a wrong guess would leak them or bill the wrong customer.
 */
import { findBaseUrl } from '../clients.ts'
import { usageError } from '../errors.ts'
import type { CliError } from '../errors.ts'
import type { Config } from '../input/config.ts'
import type { SendSettings } from '../input/credentials.ts'
import type { CountedGroup, Group } from '../journal/groups.ts'
import { escapeControls, pluralize, quoteForShell } from '../output/format.ts'
import type { Output } from '../output/output.ts'

/**
 * Selects the groups that may be sent with these credentials and this URL. Throws a usage error if it is unclear which
 * group the credentials belong to.
 *
 * `groups` must include groups that have nothing to send, because the credentials may belong to one of those.
 */
export function selectGroupsToSend(
  groups: readonly CountedGroup[],
  sending: SendSettings,
  config: Config,
): { readonly selected: readonly CountedGroup[]; readonly skipped: readonly CountedGroup[] } {
  const { baseUrl, owner } = sending
  const getTarget = (group: Group): string => findBaseUrl(group, sending, config) ?? group.endpoint
  const candidates = groups.filter((group) => {
    const matchesUrl = group.endpointNamed || baseUrl === undefined || group.endpoint === baseUrl
    const matchesOwner =
      owner?.endpoint === undefined || owner.endpoint === group.endpoint || owner.endpoint === getTarget(group)
    return matchesUrl && matchesOwner
  })
  const selected = candidates.filter(({ count }) => count > 0)
  const skipped = groups.filter((group) => group.count > 0 && !candidates.includes(group))
  if (selected.length === 0) return { selected, skipped }
  const ids = new Set(candidates.filter((group) => group.endpointNamed).map((group) => group.endpoint))
  if (ids.size > 1 && (baseUrl !== undefined || config.options.baseUrl !== undefined)) {
    throw createAmbiguousGroupError(
      `One base URL cannot serve ${ids.size} endpoints. Choose one with --endpoint:`,
      candidates,
    )
  }
  if (owner && !owner.hasScope && candidates.length > 1) {
    throw createAmbiguousGroupError(
      `These credentials do not state their scope, and the journal has ${candidates.length} scopes or endpoints. Choose one with --scope and --endpoint, so that the wrong account is not billed:`,
      candidates,
    )
  }
  const owners = owner ? candidates.filter(({ scope }) => scope === (owner.scope ?? scope)) : []
  if (new Set(owners.map(getTarget)).size > 1) {
    throw createAmbiguousGroupError(
      'These credentials do not state their endpoint, and the journal has several. Choose one with --endpoint, or set `endpoint` in the credentials file or the config module:',
      owners,
    )
  }
  for (const group of selected) {
    if (group.endpointNamed && findBaseUrl(group, sending, config) === undefined) {
      throw usageError(
        `The endpoint ${escapeControls(group.endpoint)} is an ID, not a URL. Pass its URL with --base-url or in the config module.`,
      )
    }
  }
  return { selected, skipped }
}

/**
 * Selects the groups for a custom `lookUp`, and throws if the journal has several endpoints. `lookUp` queries one
 * server, so it would report an entry that was sent to another server as missing.
 */
export function selectGroupsToLookUp(groups: readonly CountedGroup[]): readonly CountedGroup[] {
  const selected = groups.filter(({ count }) => count > 0)
  if (selected.length > 0 && new Set(groups.map(({ endpoint }) => endpoint)).size > 1) {
    throw createAmbiguousGroupError(
      '`lookUp` queries one endpoint, and the journal has several. Choose it with --endpoint, or set `endpoint` in the config module:',
      groups,
    )
  }
  return selected
}

const MAX_LISTED_GROUPS = 10

/** A usage error that lists the groups to choose from: as flags to copy, and as data for `--json`. */
function createAmbiguousGroupError(message: string, groups: readonly Group[]): CliError {
  const lines = groups
    .slice(0, MAX_LISTED_GROUPS)
    .map(
      (group) =>
        `  --scope ${quoteForShell(group.scope, '<scope>')} --endpoint ${quoteForShell(group.endpoint, '<endpoint>')}`,
    )
  const more =
    groups.length > MAX_LISTED_GROUPS ? [`  … and ${groups.length - MAX_LISTED_GROUPS} more: billonce stats`] : []
  return usageError([message, ...lines, ...more].join('\n'), {
    groups: groups.map(({ scope, endpoint }) => ({ scope, endpoint })),
  })
}

export function noteSkippedGroups(skipped: readonly CountedGroup[], out: Output): void {
  for (const { endpoint, scope, count } of skipped) {
    const where = `of scope ${escapeControls(scope)} at ${escapeControls(endpoint)}`
    out.note(`Skipped: ${pluralize(count, 'entry')} ${where}, which is another endpoint.`)
  }
}

export function noteWithoutCredentials(sending: SendSettings, out: Output): void {
  if (!sending.owner) {
    out.note('No credentials were given (--header-env, --credentials-file or --config). Sending without them.')
  }
}
