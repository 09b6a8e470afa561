/** How the status strings of payment APIs are interpreted, in any case and with any separator. */
import { describe, expect, test } from 'vitest'
import { interpretStatus } from '../../../src/core/model/response/receipt-status.ts'
import type { StatusMeaning } from '../../../src/core/model/response/receipt-status.ts'

/** The statuses that each provider documents, in its own spelling. */
const PROVIDERS: Readonly<Record<string, Readonly<Partial<Record<StatusMeaning, string>>>>> = {
  Stripe: {
    applied: 'succeeded',
    'not-applied': 'canceled failed',
    requires_action: 'requires_action',
    processing: 'processing pending requires_capture requires_confirmation requires_payment_method',
  },
  Square: { applied: 'COMPLETED', 'not-applied': 'CANCELED FAILED', processing: 'APPROVED PENDING' },
  Adyen: {
    'not-applied': 'Refused Cancelled',
    requires_action: 'RedirectShopper IdentifyShopper ChallengeShopper PresentToShopper',
    // At Adyen `Error` means unpaid, but other servers may mean anything by it.
    processing: 'Pending Received PartiallyAuthorised Error',
  },
  PayPal: {
    applied: 'COMPLETED REFUNDED PARTIALLY_REFUNDED',
    'not-applied': 'VOIDED DECLINED FAILED DENIED',
    requires_action: 'PAYER_ACTION_REQUIRED',
    processing: 'CREATED SAVED APPROVED PENDING',
  },
  GoCardless: {
    applied: 'confirmed paid_out charged_back',
    'not-applied': 'cancelled customer_approval_denied failed',
    processing: 'pending_customer_approval pending_submission submitted',
  },
  Mollie: { applied: 'paid', 'not-applied': 'canceled expired failed', processing: 'open pending authorized' },
}

const rows = Object.entries(PROVIDERS).flatMap(([provider, words]) =>
  Object.entries(words).flatMap(([standing, all]) => all.split(' ').map((word) => [provider, word, standing] as const)),
)

test.each(rows)('reads the %s status %s as %s', (_provider, status, standing) => {
  const words = status.replaceAll(/(?<=[a-z])(?=[A-Z])/g, '_').split('_')
  for (const written of [status, words.join('-'), words.join(' ').toUpperCase(), words.join('').toLowerCase()])
    expect(interpretStatus({ status: written }, 'charge')).toBe(standing)
})

test('reads "created" as unpaid for a charge, but not for usage', () => {
  expect(interpretStatus({ status: 'created' }, 'charge')).toBe('processing')
  expect(interpretStatus({ status: 'created' }, 'usage')).toBeUndefined()
  expect(interpretStatus({ status: 'FAILED' }, 'usage')).toBe('not-applied')
})

test.each([{}, { status: '' }, { status: null }, { status: 1 }])(
  'treats the receipt %j without a status string as applied',
  (receipt) => {
    expect(interpretStatus(receipt, 'charge')).toBe('applied')
  },
)

describe('custom statuses', () => {
  const statuses = {
    'im Einzug': 'processing',
    'zurück-gebucht': 'failed',
    approved: 'succeeded',
    failed: 'succeeded',
  } as const

  test.each([
    ['IM_EINZUG', 'processing'],
    ['Zurück gebucht', 'not-applied'],
    ['Approved', 'applied'],
    ['failed', 'applied'],
    ['declined', 'not-applied'],
    ['eingelöst', undefined],
  ])('reads %s as %s', (status, standing) => {
    expect(interpretStatus({ status }, 'charge', statuses)).toBe(standing)
  })
})
