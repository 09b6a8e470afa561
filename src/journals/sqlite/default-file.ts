/**
 * The default file, like any relative path, is in the working directory. A new release folder, a new container or cron's
 * home folder would start an empty journal, and bill repeated calls again. So it is only for trying billonce out.
 */
import { JournalUnavailableError } from '../../core/errors.ts'
import { markOpenFailure } from '../../core/journal/open-failure.ts'
import { loadBuiltin } from '../process-owner.ts'
import { TRIAL_MARK } from '../trial-mark.ts'

/** Loopback, and the names that RFC 2606 reserves for tests and examples. */
const TRIAL_HOST = /^127\.[\d.]+$|^\[::1\]$|(?:^|\.)(?:localhost|test|example|example\.(?:com|net|org))$/

/** @throws {JournalUnavailableError} a client of this API needs a journal that the user has chosen */
export function assertMayUseDefaultFile(path: string, baseUrl: string): void {
  const [fs, { hostname }] = [loadBuiltin('node:fs'), new URL(baseUrl)]
  const isTrialHost = TRIAL_HOST.test(hostname)
  if (!fs || (isTrialHost && process.env['NODE_ENV'] !== 'production')) return

  // A file without the mark may have open writes. One with it may be a developer's, which `COPY . .` puts into every
  // release.
  const exists = fs.existsSync(path)
  if (exists && !fs.existsSync(path + TRIAL_MARK)) return

  const message =
    `billonce needs a journal that outlives deploys, because ${isTrialHost ? 'NODE_ENV is production' : `it bills at ${hostname}`}. ` +
    'Set BILLONCE_JOURNAL, or the `path` of sqliteJournal, to the absolute path of a file on a persistent disk, such as /var/lib/my-shop/billing.sqlite. ' +
    'Without such a disk, or with several machines, pass a `journal` in your database (postgresJournal, mongoJournal or sqlJournal). ' +
    (exists ? `${path} was created for trying things out. If it has real entries, name that file. ` : '') +
    'See billonce/docs/production/journals.md.'
  throw markOpenFailure(new JournalUnavailableError(message, { fault: 'unavailable' }))
}
