/** `confirm-backup`: lets billonce send entries from a restored backup, once the user has checked the open ones. */
import type { Command } from 'commander'
import { EXIT } from '../errors.ts'
import type { ExitCode } from '../errors.ts'
import { formatIsoTime, wrapText } from '../output/format.ts'
import { inSession } from '../session.ts'
import type { Session, SetExitCode } from '../session.ts'
import { requireBackups } from './backup.ts'
import { printEntries } from './list.ts'

export function addConfirmBackupCommand(program: Command, setExitCode: SetExitCode): void {
  program
    .command('confirm-backup')
    .description('List the open entries of a restored backup, or confirm it so that it can send')
    .option('--checked', 'confirm the backup, after you have looked up its open entries at the billing API')
    .addHelpText('after', '\nExamples:\n  $ billonce confirm-backup\n  $ billonce confirm-backup --checked')
    .action(inSession('reads', confirmBackup, setExitCode))
}

/** Without `--checked`, this only lists the open entries and leaves the backup unconfirmed. */
async function confirmBackup({ store, out, nowMs }: Session, flags: { checked?: true }): Promise<ExitCode> {
  const backups = requireBackups(store)
  const madeAtMs = await backups.madeAtMs()
  if (madeAtMs !== null && !flags.checked) {
    const states = ['pending', 'sending', 'accepted', 'unknown'] as const
    await printEntries(store, { states, limit: 0, order: 'oldest', wide: true }, out, nowMs)
    const next = `This backup lacks everything after ${formatIsoTime(madeAtMs)}. Look up each open entry at the billing API. If it took effect, record that with billonce evidence --applied. Then run this command with --checked. Entries that are still pending or sending can then be sent.`
    out.note(wrapText(next, out.textWidth))
    return EXIT.attention
  }
  const changed = madeAtMs !== null
  if (changed) await backups.confirm()
  if (out.json) await out.printJson({ changed })
  else if (changed) await out.print('The backup is confirmed. Use it instead of the old journal. Never use both.')
  else await out.print('This journal is not marked as a backup. Nothing was changed.')
  return EXIT.ok
}
