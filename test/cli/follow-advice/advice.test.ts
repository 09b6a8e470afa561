/**
 * Follows each alert's step word for word, and counts the money. The rows are in the files beside this one, each below
 * the application that it runs in.
 */
import { setLogger } from 'billonce'
import { beforeEach, expect, test, vi } from 'vitest'
import { ALERT_NAMES } from '../../../src/cli/explain/alert.ts'
import { inlineSqliteThread } from '../../support/inline-thread.ts'
import { casesOfRun } from '../../support/length.ts'
import { lacksPostgres } from '../../support/postgres.ts'
import { billonce } from '../cli.ts'
import { CHECKOUT_ROWS, HOSTED_ROWS, openHostedCheckout } from './checkout.ts'
import { INVOICE_ROWS } from './invoices.ts'
import { OnCall } from './on-call.ts'
import { OWN_API_ROWS } from './own-api.ts'
import { GRANT_ROWS, INBOX_ROWS } from './postgres.ts'
import { ORDER, travel } from './row.ts'
import { SDK_ROWS } from './sdk.ts'
import { SEARCH_ROWS } from './search.ts'
import { REFUND_ROWS, STRIPE_ROWS } from './stripe.ts'

inlineSqliteThread()

beforeEach(() => {
  // The clock has to run by itself, because the commands wait for files and databases.
  const toFake = ['setTimeout', 'clearTimeout', 'Date', 'performance'] as const
  vi.useFakeTimers({ toFake: [...toFake], shouldAdvanceTime: true, advanceTimeDelta: 5 })
  setLogger({ warn() {}, error() {} })
  return () => {
    vi.useRealTimers()
    setLogger(undefined)
  }
})

const POSTGRES_ROWS = [...GRANT_ROWS, ...INBOX_ROWS]
const ROWS = [
  OWN_API_ROWS,
  INVOICE_ROWS,
  SEARCH_ROWS,
  CHECKOUT_ROWS,
  HOSTED_ROWS,
  SDK_ROWS,
  STRIPE_ROWS,
  REFUND_ROWS,
  POSTGRES_ROWS,
].flat()

test('every alert has a row', () => {
  const followed = ROWS.flatMap(({ steps }) => steps.map(({ alert }) => alert))

  expect(new Set(followed)).toEqual(new Set(ALERT_NAMES))
})

/** The default run follows one row for each alert and result. */
const ROWS_OF_RUN = ALERT_NAMES.flatMap((alert) =>
  [0, 1].flatMap((billed) => casesOfRun(ROWS.filter((row) => row.steps[0]?.alert === alert && row.billed === billed))),
)

test.for(ROWS_OF_RUN.map((row) => [row.steps[0]?.alert, row.name, row] as const))(
  '%s: %s',
  { tags: 'full' },
  async ([, , row], { skip }) => {
    skip(POSTGRES_ROWS.includes(row) && lacksPostgres(`${import.meta.dirname}/postgres.ts`))
    const app = await row.open()
    const person = new OnCall(app)
    await row.cause(app)

    for (const { alert, heed = /./, choose, before, exitCodes = [0], after } of row.steps) {
      const step = await person.readStep(alert)
      const choice = step.findChoice(choose)
      expect(step.text).toMatch(heed)
      if (INVOICE_ROWS.includes(row)) expect(step.text).not.toMatch(/tryAgain|onSettled|isOwed|repeat the call/)
      expect(step.commands.slice(0, -1).join(), 'only the last choice sends').not.toMatch(/ (?:retry|resume|rerun) /)

      const undecided = await person.listDecisions()
      for (const command of step.commands) await person.paste(command)
      expect(await person.listDecisions(), 'after pasting the whole step unfilled').toEqual(undecided)

      await before?.(app, choice.text)
      if (choice.command) for (const code of exitCodes) await person.fillInAndRun(choice, code)
      await after?.(app, choice.text)
      await app.work()
    }

    const expected = { billed: row.billed, shipped: row.billed }
    expect(await app.count()).toEqual(expected)
    expect(await person.listAlerts()).toEqual([])

    await app.rerunJob()
    await app.work()
    expect(await app.count(), 'after the rerun').toEqual(expected)
  },
)

test("show names a checkout's held payment beside the one that has shipped", { tags: 'full' }, async () => {
  const { flags, paySessions } = openHostedCheckout()
  await paySessions([4000, 5000])

  const { stdout } = await billonce(['show', `charge:${ORDER}`, ...flags])

  expect(stdout).toContain('Revision 1 was paid, but is not owed')
})

test('"not applied" for a checkout asks for a fix only if no server runs its handler', { tags: 'full' }, async () => {
  const { flags, click } = openHostedCheckout()
  await click()
  const run = async (...args: string[]) => {
    const { stdout, stderr } = await billonce([...args, `charge:${ORDER}`, ...flags])
    return stdout + stderr
  }

  expect(await run('evidence', '--not-applied', '--by', 'Ada', '--why', 'expired')).toContain('Only the customer')

  travel(3_600_000)
  expect(await run('show')).toContain('has not reached its invoice')
})
