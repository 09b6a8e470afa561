/**
 * The amounts that Stripe accepts, by currency.
 *
 * @see https://docs.stripe.com/currencies
 */
import { malformed } from './errors.ts'

const PAGE = 'https://docs.stripe.com/currencies'

/** The minimum amounts that Stripe documents, in the smallest unit. */
const MIN_AMOUNTS =
  'usd 50 aed 200 aud 50 brl 50 cad 50 chf 50 czk 1500 dkk 250 eur 50 gbp 30 hkd 400 huf 17500 inr 50 jpy 50 mxn 1000 ' +
  'myr 200 nok 300 nzd 50 pln 200 ron 200 sek 300 sgd 50 thb 1000'

/**
 * Minimums for the other currencies. Stripe converts the amount and rejects anything below 0.50 USD or its equivalent.
 * These are 0.50 USD at December 2026 rates, so the real limit may be slightly higher or lower.
 */
const ABOUT_HALF_A_DOLLAR =
  'afn 3500 all 4200 amd 19000 ang 90 aoa 45000 ars 72000 awg 90 azn 85 bam 85 bbd 100 bdt 6100 bhd 190 bif 1500 ' +
  'bmd 50 bnd 65 bob 350 bsd 50 bwp 670 byn 150 bzd 100 cdf 110000 clp 470 cny 350 cop 190000 crc 25000 cve 4700 ' +
  'djf 90 dop 3200 dzd 6500 egp 2400 etb 7700 fjd 110 fkp 38 gel 140 gip 38 gmd 3600 gnf 4400 gtq 380 gyd 10500 ' +
  'hnl 1300 htg 6500 idr 830000 ils 160 isk 6300 jmd 8000 jod 350 kes 6500 kgs 4400 khr 200000 kmf 210 krw 740 kwd 150 ' +
  'kyd 42 kzt 26000 lak 1080000 lbp 4500000 lkr 15500 lrd 8900 lsl 850 mad 460 mdl 850 mga 2300 mkd 2600 mmk 105000 ' +
  'mnt 178000 mop 400 mur 2300 mvr 770 mwk 87000 mzn 3200 nad 850 ngn 73000 nio 1840 npr 7200 omr 190 pab 50 pen 170 ' +
  'pgk 210 php 2950 pkr 14000 pyg 3500 qar 180 rsd 5000 rub 4000 rwf 730 sar 190 sbd 410 scr 700 shp 38 sle 1150 ' +
  'sos 28500 srd 1900 std 1050000 szl 850 tjs 460 tnd 1460 top 120 try 2140 ttd 340 twd 1580 tzs 123000 uah 2100 ' +
  'ugx 180000 uyu 1950 uzs 600000 vnd 13000 vuv 60 wst 140 xaf 280 xcd 135 xcg 90 xof 280 xpf 51 yer 12000 zar 840 zmw 1150'

/**
 * The maximum number of digits in an amount, by currency. Currencies that are not listed allow eight. The lbp, cop, huf
 * and jpy limits apply to cards.
 */
const MAX_DIGITS = 'idr 12 lbp 12 cop 10 huf 10 jpy 10 inr 9'

/**
 * In these currencies, an amount must be a multiple of the given number. The króna and the Ugandan shilling have no
 * cents but are written with two decimals. Amounts in three-decimal currencies must end in 0.
 */
const MULTIPLES = 'isk 100 ugx 100 bhd 10 jod 10 kwd 10 omr 10 tnd 10'

const [least, digits, steps] = [`${MIN_AMOUNTS} ${ABOUT_HALF_A_DOLLAR}`, MAX_DIGITS, MULTIPLES].map(
  (text) => new Map([...text.matchAll(/([a-z]{3}) (\d+)/g)].map(([, currency, number]) => [currency, Number(number)])),
) as [Map<string, number>, Map<string, number>, Map<string, number>]

/** @throws {ApiError} 400 for a currency that Stripe does not support */
export function checkCurrency(text: string): string {
  const currency = text.toLowerCase()
  if (least.has(currency)) return currency
  throw malformed(`Invalid currency: ${currency}. Stripe does not support it: ${PAGE}`, { param: 'currency' })
}

export function isBelowMinimum(amount: number, currency: string): boolean {
  return amount < (least.get(currency) ?? 0)
}

/** @throws {ApiError} 400 for an amount that cannot be charged in this currency */
export function checkAmount(amount: number, currency: string): number {
  const [smallest = 0, longest = 8] = [least.get(currency), digits.get(currency)]
  const minimum = `${PAGE}#minimum-and-maximum-charge-amounts`
  const param = 'amount'
  if (amount < smallest) {
    const message = `The amount must be at least ${smallest} in ${currency}: ${minimum}`
    throw malformed(message, { code: 'amount_too_small', param })
  }
  if (amount >= 10 ** longest) {
    const message = `The amount can have up to ${longest} digits in ${currency}: ${minimum}`
    throw malformed(message, { code: 'amount_too_large', param })
  }
  return checkMultiple(amount, currency, param)
}

/** @throws {ApiError} 400 if the amount is not a multiple of the currency's step. Stripe documents no error code. */
export function checkMultiple(amount: number, currency: string, param: string): number {
  const step = steps.get(currency) ?? 1
  if (amount % step === 0) return amount
  throw malformed(`The amount must be a multiple of ${step} in ${currency}: ${PAGE}#special-cases`, { param })
}
