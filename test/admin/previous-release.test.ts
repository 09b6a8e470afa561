/** During a deploy, `retryAll` shares the journal with processes of the previous release. */
// @module-tag full
import type * as Billonce from 'billonce'
import { findAlerts, retryAll } from 'billonce/admin'
import type * as Admin from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import { status } from 'billonce/testing'
import { beforeAll, describe, expect, test } from 'vitest'
import { hasReleases, loadRelease, PREVIOUS_RELEASE } from '../support/releases.ts'
import { advanceTime, BASE_URL, coffee, SCOPE, settled, setUp, virtualTime } from '../support/world.ts'

virtualTime()

const DAY_MS = 86_400_000
const decision = { by: 'Ada', why: 'the API is back', notSentElsewhere: true }
const loggedOut = { credentials: () => Promise.reject(new Error('Logged out.')) }
/** Those of `setUp`. The fake server deduplicates per account. */
const credentials = { authorization: 'Bearer sk_test' }
const tokens = { meter: 'tokens', quantity: 900 }
const op = { operationId: 'op-1' }

describe.runIf(hasReleases())('beside the previous release', () => {
  let previous: typeof Billonce & typeof Admin

  beforeAll(async () => {
    previous = await loadRelease(PREVIOUS_RELEASE, 'billonce', 'billonce/admin')
  })

  /** The previous release gives one write the alert. */
  async function fail(reason: Admin.RetryAllOptions['reason']) {
    const world = setUp()
    const { journal, fakeApi } = world
    const connect = (more = {}): Billonce.BillingClient =>
      previous.createBillingClient({
        baseUrl: BASE_URL,
        scope: SCOPE,
        journal,
        fetch: fakeApi.fetch,
        credentials,
        ...more,
      })
    const failing = connect(reason === 'rejected' ? {} : loggedOut)
    if (reason === 'rejected') fakeApi.faults.add(status(400, { times: 1, body: { error: { code: 'bad_deploy' } } }))
    const call = (billing: Billonce.BillingClient, background = false): Promise<unknown> =>
      reason === 'expired' ? billing.charge(coffee, op) : billing.recordUsage(tokens, { ...op, background })
    await settled(call(failing, reason === 'rejected'))
    await advanceTime(3 * DAY_MS)
    await settled(failing.resume())
    await failing.close()
    expect(await findAlerts(journal)).toMatchObject([{ reason }])
    return { ...world, call, old: connect() }
  }

  describe.each(['expired', 'rejected', 'unknown'] as const)('a write with the alert %s', (reason) => {
    test('is delivered by the old worker after an interrupted retry', async () => {
      const { anotherClient, journal, old, fakeApi } = await fail(reason)
      expect(await settled(retryAll(anotherClient(loggedOut), { reason, ...decision }))).toMatchObject({ waiting: 1 })
      expect(await settled(old.resume())).toMatchObject({ succeeded: 1 })
      expect(fakeApi.ledger.effects).toHaveLength(1)
      expect(await previous.findAlerts(journal)).toEqual([])
    })

    test.each([1, 2])('is billed once if the old release steps in after journal write %i', async (nth) => {
      const { anotherClient, call, journal, old, fakeApi } = await fail(reason)
      let writes = 0
      const stepIn = async <T>(result: T): Promise<T> => {
        if (++writes !== nth) return result
        await Promise.allSettled([previous.retryOperation(old, { kind: 'usage', ...op }, decision)])
        await Promise.all([call(old), old.resume()])
        return result
      }
      const shared: JournalStore = {
        ...journal,
        insert: (entry, seen) => journal.insert(entry, seen).then(stepIn),
        replace: (entry) => journal.replace(entry).then(stepIn),
      }

      await settled(retryAll(anotherClient({ journal: shared }), { reason, ...decision }))
      expect(writes).toBeGreaterThanOrEqual(nth)
      expect(fakeApi.ledger.effects).toHaveLength(1)
      expect(await findAlerts(journal)).toEqual([])
    })
  })
})
