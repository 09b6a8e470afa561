/** The way out for writes that were stored under a wrong `baseUrl`. */
import type { JournalEntry } from 'billonce/extend'
import { escapeControls } from '../output/format.ts'

/** Whether a step contains a command that sends requests. */
export function hasSendingCommand(step: string): boolean {
  return /^ {2}billonce (?:retry|resume)/m.test(step)
}

/** Whether the last attempt ended as one to a wrong host, port or path does. */
export function mayHaveWrongUrl({ attempts }: JournalEntry): boolean {
  const { bodyFault, networkCode, result, status, why } = attempts.at(-1) ?? {}
  const isUnreachable = result === 'not-sent' || networkCode !== undefined
  const hasNoRoute = why === 'misrouted' || status === 404 || status === 405

  return isUnreachable || hasNoRoute || why === 'redirect' || bodyFault === 'content-type'
}

/** Returns `undefined` if all endpoints are IDs, because their writes follow a corrected `baseUrl` by themselves. */
export function describeUrlFix(endpoints: readonly string[]): string | undefined {
  const [url, ...others] = new Set(endpoints.filter((endpoint) => /^https?:\/\//.test(endpoint)))
  if (url === undefined) return undefined

  const endpoint = others.length === 0 ? escapeControls(url) : '<the endpoint that billonce show prints>'
  return `If baseUrl was wrong, correcting it is not enough: stored writes stay with their old URL. If that URL was meant for the same server, run the command with a --config module that has the correct baseUrl and endpoint: '${endpoint}'. See "A changed baseUrl" in billonce/docs/troubleshooting.md.`
}
