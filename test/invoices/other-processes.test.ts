/** Invoices beside other tenants, the command line, the previous release, and a journal from a backup. */
import { copyFileSync } from 'node:fs'
import type * as billonce from 'billonce'
import { recordEvidence } from 'billonce/admin'
import { defineInvoices } from 'billonce/invoices'
import type { Invoice, InvoicesOptions } from 'billonce/invoices'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createTenants } from 'billonce/tenants'
import { describe, expect, onTestFinished, test } from 'vitest'
import { temporaryFolder } from '../cli/cli.ts'
import { fastTmpdir } from '../support/fast-tmpdir.ts'
import { inlineSqliteThread } from '../support/inline-thread.ts'
import { casesOfRun } from '../support/length.ts'
import { hasReleases, loadRelease, PREVIOUS_RELEASE } from '../support/releases.ts'
import { advanceTime, settled, virtualTime } from '../support/world.ts'
import { describeApi } from './card-api.ts'
import { ID, REF, Shop } from './shop.ts'
import type { ShopOptions } from './shop.ts'

inlineSqliteThread()

const SIGNED = ['--by', 'Ada', '--why', 'checked']

function openFile() {
  const folder = temporaryFolder(fastTmpdir())
  onTestFinished(() => folder.remove())
  return (name: string) => {
    const path = folder.file(name)
    const open = () => {
      const journal = sqliteJournal({ path })
      onTestFinished(() => journal.close())
      return journal
    }
    return { path, open }
  }
}

describe('with tenants.start()', () => {
  virtualTime()

  test("follows each tenant's own invoice, although they have the same ID", { tags: 'full' }, async () => {
    const { api, options } = new Shop()
    const scopes = Array.from({ length: 60 }, (_, index) => `org_${index}`)
    const open = { status: 'open', amount: 5000, currency: 'usd', paymentMethod: 'old', paymentId: null } as const
    const rows = new Map<string, Invoice>(scopes.map((scope) => [scope, open]))
    const change = (scope: string, changes: Partial<Invoice>) => rows.set(scope, { ...rows.get(scope)!, ...changes })
    const shipped: string[] = []
    const invoices = defineInvoices({
      load: (_id, { scope }) => rows.get(scope),
      markPaid: (_id, { scope, paymentId }) => change(scope, { status: 'paid', paymentId }),
      onPaid: (_id, { scope }) => shipped.push(scope),
    })
    const { scope: _scope, ...shared } = options
    const credentials = ({ scope }: { scope: string }) => ({ scope, headers: { authorization: scope } })
    const tenants = createTenants({ ...shared, credentials, invoices })
    tenants.start()

    api.fault = 429
    for (const scope of scopes) await settled(invoices.collect(tenants.client(scope), ID, { background: true }))
    await advanceTime(60_000)
    const changes = [{ status: 'void' }, { amount: 4000 }, { paymentMethod: 'new' }] as const
    for (const [index, scope] of scopes.entries()) change(scope, changes[index % 3]!)
    api.fault = undefined
    await advanceTime(20 * 60_000)
    await settled(tenants.close())

    const expected = scopes.flatMap((scope, index) => [[], `${scope} old 4000`, `${scope} new 5000`][index % 3]!)
    const charged = api.payments.map(({ account, card, amount }) => `${account} ${card} ${amount}`)
    expect(charged.toSorted()).toEqual(expected.toSorted())
    expect(shipped.toSorted()).toEqual(api.payments.map(({ account }) => String(account)).toSorted())
  })
})

describe('the command line', () => {
  const openShop = (): Shop => new Shop({ driver: 'command', journal: openFile()('journal.sqlite').open() })

  test('evidence sends nothing, although its handler stores the next card', { tags: 'full' }, async () => {
    const shop = openShop()
    shop.update({ paymentMethod: '3ds' })
    await shop.job()
    shop.giveCard('new')
    shop.api.payments[0]!.status = 'declined'

    expect((await shop.runCommand('reconcile')).code).toBe(0)
    expect((await shop.runCommand('show', `charge:${ID}`)).stdout).toContain('pending')
    await shop.runCommand('evidence', `charge:${ID}`, '--revision', '1', '--not-applied', ...SIGNED)
    expect(shop.api.requests).toBe(1)

    await shop.work(5)
    expect(shop.api.charged).toEqual(['new 5000'])
  })

  test('resume sends a failed link again, although the dialect has no look-up', { tags: 'full' }, async () => {
    let tries = 0
    const onActionRequired = () => (tries += 1) > 1 || Promise.reject(new Error('Busy'))
    const read = () => ({ status: 'requires-action', id: 'pay_1', url: 'https://bank.test/' }) as const
    const dialect = describeApi({ writes: { charge: { path: '/payments', read } } })
    const journal = openFile()('journal.sqlite').open()
    const shop = new Shop({ driver: 'command', journal, table: { onActionRequired }, client: { dialect } })
    await shop.job()

    await shop.work(5)

    expect(tries).toBe(2)
    expect(await shop.listAlerts()).toEqual([])
  })

  test("resume with another onSettled leaves an invoice's outcome, and does not fail for it", async () => {
    const shop = openShop()
    shop.update({ paymentMethod: '3ds' })
    await shop.job()
    shop.api.payments[0]!.status = 'paid'

    await shop.restart({ invoices: undefined, onSettled: { charge: () => shop.calls.push('own') } })
    const { code, stderr } = await shop.runCommand('resume')

    expect(code).toBe(0)
    expect(stderr).toContain('Your application runs the handler')
    expect(shop.calls).not.toContain('own')
  })

  test.for(casesOfRun(['resume', 'retry']))(
    '%s without invoices leaves the charge to the application, and says why',
    async (command) => {
      const shop = openShop()
      shop.api.fault = command === 'retry' ? 429 : 503
      await shop.job()
      if (command === 'retry') await shop.work(24 * 60, 12 * 60)
      shop.update({ status: 'void' })
      shop.api.fault = undefined

      await shop.restart({ invoices: undefined })
      const { code } = await shop.runCommand(command, ...(command === 'retry' ? [`charge:${ID}`, ...SIGNED] : []))

      expect(code).toBe(1)
      expect(shop.api.presented).toEqual([])
      expect((await shop.runCommand('show', `charge:${ID}`)).stdout).toMatch(/without\s+the\s+option\s+invoices/)
    },
  )
})

describe('a restored journal', () => {
  /** The backup is made while the charge waits. Then `afterBackup` runs, and the journal is restored. */
  async function restore(
    card: string,
    afterBackup: (shop: Shop) => Promise<void>,
    { fault = 429, changes = {}, client = {} }: { fault?: number; changes?: Partial<Invoice> } & ShopOptions = {},
  ): Promise<Shop> {
    const file = openFile()
    const [live, backup] = [file('live.sqlite'), file('backup.sqlite')]
    const shop = new Shop({ driver: 'fresh', journal: live.open(), client })
    shop.update({ paymentMethod: card })
    shop.api.fault = fault
    await shop.job()
    await shop.options.journal.close()
    copyFileSync(live.path, backup.path)
    shop.update(changes)

    await shop.restart({ journal: live.open() })
    shop.api.fault = undefined
    await shop.work()
    await afterBackup(shop)

    await shop.restart({ journal: backup.open() })
    await shop.work()
    return shop
  }

  test('does not charge an invoice that was paid after the backup', { tags: 'full' }, async () => {
    const shop = await restore('old', async () => {})
    await shop.job()

    expect(shop.api.charged).toEqual(['old 5000'])
    expect(shop.calls).toEqual(['paid'])
    expect(await shop.listAlerts()).toEqual([])
  })

  test.for(
    casesOfRun([
      ['the same card', 'old', 'paid', []],
      ['another card', 'new', 'open', ['unknown key-conflict']],
    ] as const),
  )('charges once if the invoice was restored too, and has %s', async ([, paymentMethod, status, alerts]) => {
    const shop = await restore('old', async (before) =>
      before.update({ status: 'open', paymentId: null, paymentMethod }),
    )
    await shop.job()

    expect(shop.api.charged).toEqual(['old 5000'])
    expect(shop.invoice.status).toBe(status)
    expect(await shop.listAlerts()).toEqual(alerts)
  })

  test('a job charges again if the invoice was restored too, and its key has expired', { tags: 'full' }, async () => {
    const loseTwoDays = async (before: Shop): Promise<void> => {
      await before.work(48 * 60, 48 * 60)
      before.update({ status: 'open', paymentId: null })
      before.api.forgetKeys()
    }
    const shop = await restore('old', loseTwoDays, { client: { operationIds: undefined } })
    expect(shop.api.charged).toEqual(['old 5000'])
    expect(await shop.listAlerts()).toEqual(['expired send-before'])

    await shop.job()

    expect(shop.api.charged).toEqual(['old 5000', 'old 5000'])
  })

  test(
    'goes on with the new card once a person has confirmed a decline that it has lost',
    { tags: 'full' },
    async () => {
      const shop = await restore('bad', async (before) => before.giveCard('new'))
      expect(await shop.listAlerts()).toEqual(['unknown key-conflict'])

      await shop.recordNotApplied()
      shop.giveCard('new')
      await shop.work(5)
      await shop.job()
      await shop.work()

      expect(shop.api.presented).toEqual(['bad', 'new'])
      expect(shop.invoice.status).toBe('paid')
    },
  )

  test('does not resend a charge in doubt after another card has paid its invoice', { tags: 'full' }, async () => {
    const payWithNewCard = async (before: Shop): Promise<void> => {
      await before.recordNotApplied()
      await before.job()
      expect(before.invoice.status).toBe('paid')
    }

    const shop = await restore('old', payWithNewCard, { fault: 503, changes: { paymentMethod: 'new' } })

    expect(shop.api.charged).toEqual(['new 5000'])
    expect(await shop.listAlerts()).toEqual(['unknown superseded'])
  })

  test('ships a payment that a person finds at the billing API', async () => {
    const shop = await restore('old', async (before) =>
      before.update({ status: 'open', paymentId: null, paymentMethod: 'new' }),
    )

    const evidence = {
      source: 'decision',
      by: 'Ada',
      why: 'found',
      found: 'applied',
      receipt: { id: 'pay_1' },
    } as const
    await shop.run((billing) => recordEvidence(billing, REF, evidence))

    expect(shop.invoice).toMatchObject({ status: 'paid', paymentId: 'pay_1' })
    expect(shop.api.charged).toEqual(['old 5000'])
  })
})

describe.skipIf(!hasReleases())(`beside ${PREVIOUS_RELEASE}`, { tags: 'full' }, () => {
  /** A worker of that release on the same file. `table` replaces functions of its invoices. */
  async function openBoth(table: Partial<InvoicesOptions> = {}) {
    type Exports = typeof billonce & { defineInvoices: typeof defineInvoices }
    const release = await loadRelease<Exports>(PREVIOUS_RELEASE, 'billonce', 'billonce/invoices')
    const { open } = openFile()('journal.sqlite')
    const shop = new Shop({ driver: 'client', journal: open() })
    const invoices = release.defineInvoices({ ...shop.table, ...table })
    const dialect = describeApi({}, '/payments', release.apiDialect)
    const old = release.createBillingClient({ ...shop.options, journal: open(), dialect, invoices })
    onTestFinished(() => old.close())
    return { shop, old, collectInOld: () => invoices.collect(old, ID) }
  }

  test.for([undefined, { source: 'import' }])('both charge an invoice with the metadata %j once', async (metadata) => {
    const { shop, old, collectInOld } = await openBoth()
    shop.update({ metadata })

    await Promise.all([collectInOld(), shop.job(), collectInOld(), shop.job()])
    await Promise.all([old.resume(), shop.work()])

    expect(shop.api.presented).toEqual(['old'])
    expect(shop.invoice.status).toBe('paid')
    expect(await shop.listAlerts()).toEqual([])
  })

  test('a charge that its `charge` has stored keeps its card', async () => {
    const { shop, old } = await openBoth()
    shop.api.fault = 429
    await old.charge({ amount: 5000, currency: 'usd', paymentMethod: 'old' }, { operationId: ID })
    shop.giveCard('new')

    await expect(shop.job()).rejects.toMatchObject({ reason: 'earlier-revision-open' })
    shop.api.fault = undefined
    await shop.work()

    expect(shop.api.charged).toEqual(['old 5000'])
    expect(shop.calls).toEqual(['paid'])
  })

  test('a collected charge still follows its invoice after that release has retried it', async () => {
    const { shop, old } = await openBoth()
    shop.api.fault = 429
    await shop.job()
    const before = shop.api.requests
    await old.resume()
    expect(shop.api.requests).toBeGreaterThan(before)

    shop.giveCard('new')
    shop.api.fault = undefined
    await shop.work()

    expect(shop.api.charged).toEqual(['new 5000'])
  })

  test('sends the link that has failed in that release', async () => {
    const { shop, collectInOld } = await openBoth({ onActionRequired: () => Promise.reject(new Error('Busy')) })
    shop.update({ paymentMethod: '3ds' })
    await collectInOld()

    await shop.work()

    expect(shop.calls).toEqual(['confirm https://bank.test/pay_1'])
  })

  test('does not ship a reopened invoice whose onPaid has failed in that release', async () => {
    const { shop, collectInOld } = await openBoth({ onPaid: () => Promise.reject(new Error('Sold out')) })
    await collectInOld()

    shop.update({ status: 'open', paymentId: null })
    await shop.work()

    expect(shop.calls).toEqual([])
    expect(await shop.listAlerts()).toEqual(['not-owed pay_1'])
  })

  test('that release ships an invoice that `charge` has stored here', async () => {
    const { shop, old } = await openBoth()
    await shop.charge('3ds')

    shop.api.payments[0]!.status = 'paid'
    await old.resume()

    expect(shop.calls).toEqual(['paid'])
  })
})
