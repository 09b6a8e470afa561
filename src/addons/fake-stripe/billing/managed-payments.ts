/**
 * Managed Payments, with which Stripe is the seller. New accounts have it on by default, according to users' reports
 * such as https://github.com/alexmorrisnz/moodle-paygw_stripe/issues/78.
 */
import { invalid } from '../errors.ts'
import { readObject, readString, type Params } from '../form.ts'
import type { Cart } from './pricing.ts'

/** Only digital goods are eligible. The fake takes any code of that range: https://docs.stripe.com/tax/tax-codes */
const ELIGIBLE_TAX_CODE = /^txcd_10\d{6}$/
const WAY_OUT =
  'Managed Payments is enabled by default on your account. Pass managed_payments[enabled]=false to disable it for this request.'

/**
 * Checks a new Checkout Session of an account that has Managed Payments on.
 *
 * @throws {ApiError} 400 unless the session opts out, or is eligible
 */
export function checkManagedPayments(params: Params, { items }: Cart): void {
  if (readString(readObject(params, 'managed_payments'), 'enabled') === 'false') return
  const param = 'payment_method_configuration'
  if (param in params) throw invalid(`${param} cannot be used with Managed Payments. ${WAY_OUT}`, { param })
  for (const [index, { taxCode }] of items.entries()) {
    if (ELIGIBLE_TAX_CODE.test(taxCode ?? '')) continue
    const [item, fault] = [`line_items[${index}]`, taxCode === undefined ? 'missing' : 'not eligible']
    throw invalid(`Invalid ${item}: the product tax code is ${fault}. ${WAY_OUT}`, { param: item })
  }
}
