/** Each printed check for alerts also reports a journal that cannot be reached. */
import { findAlerts } from 'billonce/admin'
import { postgresJournal } from 'billonce/postgres'
import { expect, test, vi } from 'vitest'
import { advanceTime, settled, setUp, virtualTime } from '../support/world.ts'
import { runBlock } from './run-block.ts'

virtualTime()

test.for([
  ['docs/guides/mobile/offline-apps.md', 'reportAlerts', 'undefined'],
  ['docs/production/serverless.md', 'CRON_SECRET', 'GET(request).catch(() => {})'],
  ['docs/production/serverless.md', 'alarm()', 'new Account().alarm().catch(() => {})'],
] as const)('%s: the block with %s notifies the team', async ([page, marker, call]) => {
  const journal = postgresJournal({ pool: { connect: () => Promise.reject(new Error('down')) }, schema: 'billonce' })
  const { billing } = setUp({ journal })
  const notifyTeam = vi.fn()
  const onVercel = {
    inbox: { resume() {} },
    process: { env: { CRON_SECRET: 's' } },
    request: new Request('https://shop.test', { headers: { authorization: 'Bearer s' } }),
  }
  const onDevice = { indexedDbJournal: () => journal }
  const onCloudflare = {
    DurableObject: class {
      env = {}
      ctx = {}
    },
    createBillingClient: () => billing,
    sqlJournal() {},
    durableObjectDriver() {},
  }

  await settled(
    runBlock(page, marker, { billing, findAlerts, notifyTeam, ...onVercel, ...onDevice, ...onCloudflare }, call),
  )
  await advanceTime(60_000)

  expect(notifyTeam.mock.calls).toEqual([[expect.stringContaining('The database cannot be reached')]])
})
