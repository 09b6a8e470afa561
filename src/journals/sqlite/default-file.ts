/**
 * Keeps a real API off a journal that a deploy discards, because an empty journal bills repeated calls again.
 *
 * The default file, like any relative path, is in the working directory. A new release folder, a new container or cron's
 * home folder would start an empty journal. So it is only for trying billonce out, as is a disk that its host discards.
 */
import { isDevelopment } from '../../core/development.ts'
import { JournalUnavailableError } from '../../core/errors.ts'
import { markOpenFailure } from '../../core/journal/open-failure.ts'
import { loadBuiltin } from '../process-owner.ts'
import { TRIAL_MARK } from '../trial-mark.ts'
import { findDiscardingHost } from './ephemeral-disk.ts'
import { redactDatabaseUrl } from './location.ts'
import type { ThreadSettings } from './protocol.ts'

/** This may be a fake, but also a sidecar, a tunnel or the user's own service, which bill for real. */
const LOOPBACK = /^127\.[\d.]+$|^\[::1\]$|(?:^|\.)localhost$/
/** The names that RFC 2606 reserves for tests and examples. */
const RESERVED_HOST = /(?:^|\.)(?:test|example|example\.(?:com|net|org))$/
/** A deploy that copies a journal and its mark creates both within this time. */
const MAX_COPY_MS = 60_000

/** @throws {JournalUnavailableError} a client of this API needs a journal that outlives deploys */
export function assertOutlivesDeploys({ path, isRelative }: ThreadSettings, baseUrl: string): void {
  const fs = loadBuiltin('node:fs')
  if (!fs) return

  const { hostname } = new URL(baseUrl)
  const problem = isRelative ? explainRelativePath(hostname) : explainDiscardedDisk(path, hostname)
  if (problem === undefined) return

  // A file without the mark may have open writes. One with it may be a developer's, which `COPY . .` puts into every
  // release.
  const exists = fs.existsSync(path)
  if (exists && !hasTrialMark(path)) return

  const message =
    `billonce needs a journal that outlives deploys, because ${problem} ` +
    (exists && isRelative
      ? `${path} was created for trying things out. If it has real entries, name that file. `
      : '') +
    'See billonce/docs/production/journals.md.'
  throw markOpenFailure(new JournalUnavailableError(redactDatabaseUrl(message), { fault: 'unavailable' }))
}

/** Whether the file exists, and was created for trying things out. */
export function hasTrialMark(path: string): boolean {
  const fs = loadBuiltin('node:fs')
  if (!fs?.existsSync(path) || !fs.existsSync(path + TRIAL_MARK)) return false

  // If Git ignores `*.sqlite`, a deploy can put a developer's mark beside the real journal, which is then much older.
  // The time is 0 if the file system does not keep it.
  const { birthtimeMs } = fs.statSync(path)
  return birthtimeMs === 0 || fs.statSync(path + TRIAL_MARK).birthtimeMs - birthtimeMs < MAX_COPY_MS
}

/** @returns the reason and the way out, or `undefined` if the API is a fake */
function explainRelativePath(hostname: string): string | undefined {
  const advice =
    'Set BILLONCE_JOURNAL, or the `path` of sqliteJournal, to the absolute path of a file on a persistent disk, such as /var/lib/my-shop/billing.sqlite. ' +
    'Without such a disk, or with several machines, pass a `journal` in your database (postgresJournal, mongoJournal or sqlJournal).'
  const isLoopback = LOOPBACK.test(hostname)

  if (!isLoopback && !RESERVED_HOST.test(hostname)) return `it bills at ${hostname}. ${advice}`
  if (process.env['NODE_ENV'] === 'production') return `NODE_ENV is production. ${advice}`
  if (!isLoopback || isDevelopment()) return undefined
  return `the API at ${hostname} may bill for real. ${advice} If that API is only a fake, set NODE_ENV to development or test instead.`
}

/** @returns the reason and the way out, or `undefined` if the API is a fake or the disk may be persistent */
function explainDiscardedDisk(path: string, hostname: string): string | undefined {
  const host = RESERVED_HOST.test(hostname) ? undefined : findDiscardingHost(path)
  if (!host) return undefined

  const orVolume = host.volume ? `, or put the file on ${host.volume}` : ''
  return (
    `${host.name} discards ${path}, and a repeated call could then bill twice. ` +
    `Pass a \`journal\` in your database (postgresJournal, mongoJournal or sqlJournal)${orVolume}. ` +
    `The host was recognized by the variable ${host.variables.join(' or ')}. In an emulator on your own computer, set NODE_ENV to development.`
  )
}
