/** `webhooks`: lists inbox events that keep failing or that no worker has picked up, and reruns an event. */
import { createInbox } from 'billonce/inbox'
import type { EventName, FailingEvent, Inbox } from 'billonce/inbox'
import type { Command } from 'commander'
import { CliError, EXIT, usageError } from '../errors.ts'
import { readJournalPlace } from '../journal/open.ts'
import { journalError, openPool } from '../journal/postgres.ts'
import { formatDuration, formatRelativeTime } from '../output/format.ts'
import { createOutput } from '../output/output.ts'
import type { Output } from '../output/output.ts'
import { formatTable } from '../output/table.ts'
import type { GlobalFlags, SetExitCode } from '../session.ts'

export function addWebhooksCommand(program: Command, setExitCode: SetExitCode): void {
  program
    .command('webhooks')
    .description('List the webhooks in billonce/inbox that keep failing')
    .option('--exit-code', 'exit with 1 if there are any')
    .action(async (_: unknown, command: Command) => {
      const flags = command.optsWithGlobals<GlobalFlags & { exitCode?: true }>()
      const count = await webhooks(flags, createOutput(flags.json === true), Date.now())
      setExitCode(flags.exitCode && count > 0 ? EXIT.attention : EXIT.ok)
    })
    .command('rerun <source> <id>')
    .description('Process a stored webhook again, even one that has finished')
    .requiredOption('--account <account>', 'the account that the webhook was received for')
    .action(async (source: string, id: string, _: unknown, command: Command) => {
      const flags = command.optsWithGlobals<GlobalFlags & { account: string }>()
      await rerunWebhook({ source, account: flags.account, id }, flags, createOutput(flags.json === true))
      setExitCode(EXIT.ok)
    })
}

/** @returns the number of listed events */
async function webhooks(flags: GlobalFlags, out: Output, nowMs: number): Promise<number> {
  const failing = await withInbox(flags, 'read', (inbox) => inbox.listFailing())
  if (out.json) for (const event of failing) await out.printJson(event)
  else if (failing.length === 0) out.note('No webhook has failed.')
  else
    await out.print(
      formatTable<FailingEvent>(
        [
          { head: 'SOURCE', value: ({ source }) => source },
          { head: 'EVENT', value: ({ id }) => id, minWidth: 16 },
          { head: 'ACCOUNT', value: ({ account }) => account, minWidth: 7, dropOrder: 2 },
          { head: 'TRIES', value: ({ attempts }) => String(attempts), align: 'right' },
          { head: 'AGE', value: ({ receivedAt }) => formatDuration(nowMs - receivedAt.getTime()), align: 'right' },
          {
            head: 'NEXT TRY',
            value: ({ nextAttemptAt }) =>
              nextAttemptAt.getUTCFullYear() === 9999
                ? 'never'
                : nextAttemptAt.getTime() <= nowMs
                  ? 'due'
                  : formatRelativeTime(nextAttemptAt.getTime(), nowMs),
            dropOrder: 1,
          },
          {
            head: 'ERROR',
            value: ({ attempts, error }) => error ?? (attempts === 0 ? 'not picked up yet' : 'the process died'),
            minWidth: 20,
          },
        ],
        failing,
        out.width,
        (text) => out.paint('bold', text),
      ),
    )
  return failing.length
}

/** `webhooks rerun`: marks an event as due. The application's backend then processes it. */
async function rerunWebhook(event: EventName, flags: GlobalFlags, out: Output): Promise<void> {
  const name = `event ${event.id} of ${event.source} for the account ${event.account}`
  if (!(await withInbox(flags, 'change', (inbox) => inbox.rerun(event))))
    throw new CliError(
      EXIT.notFound,
      'ERR_NOT_FOUND',
      `The inbox has no ${name}. Check the source, the ID and the account. If the event was pruned, have the sender resend it.`,
    )
  if (out.json) await out.printJson({ ...event, due: true })
  else out.note(`The ${name} is due. Your backend will process it in inbox.start() or inbox.resume().`)
}

async function withInbox<T>(
  flags: GlobalFlags,
  verb: 'read' | 'change',
  use: (inbox: Inbox) => Promise<T>,
): Promise<T> {
  const { schema = 'public', prefix = 'billonce_', wait } = flags
  const { address } = readJournalPlace(flags.journal)
  if (address === undefined)
    throw usageError('The inbox is stored in PostgreSQL. Pass the database URL with --journal or BILLONCE_JOURNAL.')
  const { pool, label, end } = await openPool(address, wait, '')
  try {
    const inbox = createInbox({ pool, schema, prefix })
    // Check first, because the inbox would create missing tables on first use.
    const { rows } = await pool.query<{ hasTable: boolean }>('SELECT to_regclass($1) IS NOT NULL AS "hasTable"', [
      `"${schema}"."${prefix}events"`,
    ])
    if (rows[0]?.hasTable !== true)
      throw journalError(
        `There is no inbox in ${label}: it has no table ${schema}.${prefix}events. Nothing was created. If the tables have another schema or prefix, pass --schema and --prefix.`,
      )
    return await use(inbox)
  } catch (error) {
    if (error instanceof CliError || (error as { code?: unknown }).code === 'ERR_INVALID_INPUT') throw error
    throw journalError(
      `The inbox in ${label} cannot be used. Check that the database is running, and that the role may ${verb} the inbox's tables.`,
    )
  } finally {
    await end()
  }
}
