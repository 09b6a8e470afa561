/** Loads `stripePayments` of released versions from the git history, to store entries, or to run beside the current one. */
import type { JournalEntry, JournalStore } from 'billonce/extend'
import type { StripePayments, StripePaymentsOptions } from 'billonce/stripe'
import * as currentCodec from '../../../../src/core/journal/codec.ts'
import type { Orders } from '../../../../src/addons/stripe/order/orders.ts'
import { loadRelease, PREVIOUS_RELEASE } from '../../../support/releases.ts'
import type { Release } from '../../../support/releases.ts'
import { otherOrders } from '../checkout/any-mode.ts'

export type CreatePayments = (options: StripePaymentsOptions) => StripePayments
type Codec = Pick<typeof currentCodec, 'decodeEntry' | 'encodeEntry'>
type Exports = Codec & { stripePayments: CreatePayments; Orders?: typeof Orders }

/** The methods that 0.1.0 lacks. They do nothing, as in a shop that cannot call them. */
const MISSING = {
  refund: async () => await Promise.resolve({ status: 'checking' } as const),
  resume: async () => {},
}

export async function loadPayments(version: Release): Promise<CreatePayments> {
  const codec = version === '0.1.0' ? './src/stores/codec.ts' : './src/core/journal/codec.ts'
  const orders = version === PREVIOUS_RELEASE ? ['./src/addons/stripe/order/orders.ts'] : []
  const release = await loadRelease<Exports>(version, 'billonce/stripe', codec, ...orders)
  return ({ journal, ...options }) => {
    const payments = {
      ...MISSING,
      ...release.stripePayments({ ...options, journal: journal && withCodec(journal, release) }),
    }
    if (release.Orders) otherOrders.set(payments, release.Orders)
    return payments
  }
}

/** The journal as a release reads and writes it: fields that its codec does not know are dropped. */
function withCodec(journal: JournalStore, codec: Codec): JournalStore {
  const read = (entry: JournalEntry): JournalEntry => codec.decodeEntry(currentCodec.encodeEntry(entry))
  const write = (entry: JournalEntry): JournalEntry => currentCodec.decodeEntry(codec.encodeEntry(entry))
  return {
    ...journal,
    insert: async (entry, seen) => await journal.insert(write(entry), seen),
    replace: async (entry) => await journal.replace(write(entry)),
    get: async (...args) => await journal.get(...args).then((entry) => entry && read(entry)),
    history: async (name) => (await journal.history(name)).map(read),
    list: async (...args) => await journal.list(...args).then((page) => ({ ...page, entries: page.entries.map(read) })),
  }
}
