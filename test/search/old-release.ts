/** A worker of the last release without a search, on a shop's journal. */
import type * as Billonce from 'billonce'
import { encodeEntry } from 'billonce/extend'
import type { decodeEntry } from 'billonce/extend'
import type { defineInvoices } from 'billonce/invoices'
import { expect } from 'vitest'
import { HOUR_MS } from '../../src/core/util/time.ts'
import { loadRelease } from '../support/releases.ts'
import { runUntil } from './clock.ts'
import { describeApi } from './dialect.ts'
import { SCOPE } from './shop.ts'
import type { Shop } from './shop.ts'
import type { Work } from './workers.ts'

type Release = typeof Billonce & { decodeEntry: typeof decodeEntry; defineInvoices: typeof defineInvoices }

let loading: Promise<Release> | undefined

/** Runs code in a new client of 0.25.0. Each of its calls or passes makes up to `maxAttempts` for a write. */
export async function runInOldRelease<T>(shop: Shop, work: Work<T>, maxAttempts = 2): Promise<T> {
  const release = await (loading ??= loadRelease('0.25.0', 'billonce', 'billonce/extend', 'billonce/invoices'))
  release.setLogger({ warn() {}, error() {} })

  // The shop's journal decodes with the current code, so that release's own has to agree with it.
  const { entries } = await shop.options.journal.list({}, 100)
  for (const entry of entries) expect(release.decodeEntry(encodeEntry(entry))).toEqual(entry)

  const billing = release.createBillingClient({
    ...shop.options,
    scope: SCOPE,
    dialect: describeApi({ hasSearch: false }, release.apiDialect),
    invoices: release.defineInvoices(shop.table),
    retry: { maxAttempts, deadlineMs: HOUR_MS },
    writes: [],
  })
  return await runUntil(work(billing).finally(() => billing.close()))
}
