/**
 * Cron does not have the application's environment, so a scheduled command can open another journal than the
 * application's. It must not exit with 0 then, or its monitor would report forever that all is well.
 */
import type { JournalStore } from 'billonce/extend'
import type { Command } from 'commander'
import type { Output } from '../output/output.ts'
import { hasRows } from './missing-group.ts'
import { journalError } from './postgres.ts'

const SCHEDULED_COMMANDS = new Set(['alerts', 'backup', 'export', 'prune', 'reconcile', 'resume'])

/** Whether the command is commonly run by a job, which looks only at the exit code. */
export function isScheduledCommand(command: Command): boolean {
  return SCHEDULED_COMMANDS.has(command.name()) || command.opts()['exitCode'] === true
}

/** @throws {CliError} no journal was named, and the default file was created for trying things out */
export function assertNotTrialFile(store: JournalStore): void {
  const path = store.findTrialFile?.()
  if (path === undefined) return

  throw journalError(
    `This command has run on ${path}, which was created for trying things out, so its result says nothing about your real journal. Name the journal with --journal, --config or BILLONCE_JOURNAL. If you mean this file, pass it as --journal.`,
  )
}

export function warnIfTrialFile(store: JournalStore, out: Output): void {
  const path = store.findTrialFile?.()
  if (path !== undefined)
    out.warn(`${path} was created for trying things out. Choose another journal with --journal or BILLONCE_JOURNAL.`)
}

/**
 * The journal of a config module creates itself, so a wrong database name looks like a journal without alerts.
 *
 * @throws {CliError} the journal is empty
 */
export async function assertConfigJournalHasRows(store: JournalStore): Promise<void> {
  if (await hasRows(store, {})) return

  throw journalError(
    'The journal of the config module is empty. If your application has billed anything, check that the module uses the same database name or file. If it does, the journal was dropped or emptied. In a new application, this check passes after the first write.',
  )
}
