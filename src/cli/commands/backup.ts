/** `backup`: copies an SQLite journal. billonce sends no entry from the copy until `confirm-backup` has run on it. */
import { resolve } from 'node:path'
import type { JournalStore } from 'billonce/extend'
import type { Backups } from 'billonce/stores/sqlite'
import type { Command } from 'commander'
import { EXIT, usageError } from '../errors.ts'
import type { ExitCode } from '../errors.ts'
import { escapeControls, pluralize } from '../output/format.ts'
import { inSession } from '../session.ts'
import type { Session, SetExitCode } from '../session.ts'

export function addBackupCommand(program: Command, setExitCode: SetExitCode): void {
  program
    .command('backup')
    .description('Copy an SQLite journal, even while it is in use')
    .argument('<file>', 'a file that does not exist yet')
    .addHelpText('after', '\nExample:\n  $ billonce backup billing-backup.sqlite')
    .action(inSession('reads', backup, setExitCode))
}

async function backup({ store, out }: Session, _: unknown, [target = '']: readonly string[]): Promise<ExitCode> {
  const backups = requireBackups(store)
  if (target === '-' || /^$|[/\\]$|:\/\//.test(target))
    throw usageError('Pass the path of a new file for the backup, such as billing-backup.sqlite.')
  const file = resolve(target)
  const entries = await backups.make(file)
  if (out.json) await out.printJson({ file, entries })
  else await out.print(`Copied ${pluralize(entries, 'entry')} to ${escapeControls(file)}.`)
  out.note('The copy sends nothing until you confirm it with billonce confirm-backup.')
  return EXIT.ok
}

export function requireBackups(store: JournalStore): Backups {
  if ('backups' in store) return store.backups as Backups
  throw usageError(
    'This command needs an SQLite file: pass it with --journal. Back up a PostgreSQL journal with the rest of its database, for example with pg_dump. Such a copy is not marked as a backup, so after a restore, check billonce list --state pending,sending before you start a worker.',
  )
}
