/** The tests of each journal that implements `ListFilter.skipInBackoff`. */
import { findAlerts, reconcile } from 'billonce/admin'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { expect, onTestFinished, test } from 'vitest'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { createSessionBuilder, ignoreBackoffHint, openShop } from '../support/backoff-shop.ts'
import type { Session } from '../support/backoff-shop.ts'

const buildSession = await createSessionBuilder()

export const buildInBackoff = (id: string): Session => buildSession(id, 10 * DAY_MS, HOUR_MS)

export function contradict(session: Session): Session {
  const contradiction = {
    word: 'succeeded',
    attempt: 1,
    atMs: Date.now(),
    receipt: session.receipt,
    rejection: null,
  } as const
  return { ...session, version: session.version + 1, contradiction }
}

/** Lists with the hint, one entry a page. */
export async function listIds(journal: JournalStore, fromMs = Date.now(), untilMs = fromMs): Promise<string[]> {
  const ids: string[] = []
  let after: string | undefined
  do {
    const page = await journal.list({ states: ['accepted', 'unknown'], skipInBackoff: { fromMs, untilMs } }, 1, after)
    ids.push(...page.entries.map(({ operationId }) => operationId))
    after = page.next
  } while (after !== undefined)
  return ids.toSorted()
}

export function testBackoffHint(openEmpty: () => JournalStore): void {
  const fill = async (...entries: JournalEntry[]): Promise<JournalStore> => {
    const journal = openEmpty()
    for (const entry of entries) await journal.insert(entry, await journal.history(entry))
    return journal
  }

  test.each([
    ['an eighth of its age', 8 * HOUR_MS, HOUR_MS],
    ['four hours at most', 10 * DAY_MS, 4 * HOUR_MS],
  ])('skips an unpaid session for %s', async (_, ageMs, backoffMs) => {
    const atMs = Date.now() + 0.5
    const notes = { unpaidAtMs: atMs, onSettled: { unseen: true } } as const
    const journal = await fill({ ...buildInBackoff('a'), namedAtMs: atMs - ageMs, notes })

    expect(await listIds(journal, atMs, atMs + backoffMs - 1)).toEqual([])
    expect(await listIds(journal, atMs, atMs + backoffMs)).toEqual(['a'])
    // The clock was set back.
    expect(await listIds(journal, atMs - 1)).toEqual(['a'])
  })

  test('decides for each session of an order', async () => {
    const due = buildSession('a', 10 * DAY_MS, DAY_MS)
    const others = [2, 3].map((revision) => ({
      ...buildInBackoff(`a${revision}`),
      operationId: due.operationId,
      revision,
    }))
    expect(await listIds(await fill(due, ...others))).toEqual(['a'])
  })

  test('loses no alert', async () => {
    const contradicted = buildInBackoff('contradicted')
    const echoed = buildInBackoff('echoed')
    const reply = { list: [{ notes: { unpaidAtMs: Date.now() } }] }
    const journal = await fill(
      buildInBackoff('in-backoff'),
      contradicted,
      buildSession('unanswered', 10 * DAY_MS, 4 * DAY_MS),
      { ...buildInBackoff('processing'), progress: 'processing' },
      { ...buildInBackoff('unknown'), state: 'unknown', reason: 'receipt-differs' },
      { ...echoed, receipt: { ...echoed.receipt, reply }, nextAction: null, notes: {} },
    )
    await journal.replace(contradict(contradicted))

    const alerts = await findAlerts(journal)
    expect(alerts).toHaveLength(5)
    expect(alerts).toEqual(await findAlerts(ignoreBackoffHint(journal)))
  })

  test('a cron run reads only the sessions that it may look up, and `reconcile` asks about all', async () => {
    const journal = await fill(
      buildInBackoff('in-backoff'),
      buildSession('due', 10 * DAY_MS, 5 * HOUR_MS),
      buildSession('due-during-run', 9 * DAY_MS, 4 * HOUR_MS - MINUTE_MS),
    )
    const read = new Set<string>()
    const { billing, lookUps } = openShop({
      ...journal,
      async list(...args) {
        const page = await journal.list(...args)
        for (const { operationId } of page.entries) read.add(operationId)
        return page
      },
    })
    onTestFinished(() => billing.close())

    await billing.resume({ deadlineMs: 2 * MINUTE_MS })
    expect(await findAlerts(billing)).toEqual([])
    expect([...read]).toEqual(['due', 'due-during-run'])
    expect(lookUps).toEqual(['due'])

    expect(await reconcile(billing)).toMatchObject({ total: 3 })
  })
}
