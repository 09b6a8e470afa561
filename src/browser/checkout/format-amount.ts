/**
 * Formats an amount that the backend reports. It is in Stripe's minor units, which differ from those of `Intl`: ISK,
 * UGX and HUF have two decimals (https://docs.stripe.com/currencies#minor-units).
 *
 * @throws {RangeError} the locale or the currency is malformed
 */
export function formatAmount(amount: number, currency: string, locale: string | undefined): string {
  const isZeroDecimal = /bif|clp|djf|gnf|jpy|kmf|krw|mga|pyg|rwf|vnd|vuv|xaf|xof|xpf/i.test(currency)
  const decimals = isZeroDecimal ? 0 : /bhd|jod|kwd|omr|tnd/i.test(currency) ? 3 : 2
  const format = { style: 'currency', currency, maximumFractionDigits: decimals } as const
  // Many backends write `pt_BR`. JavaScript callers may pass an `Intl.Locale`.
  const tag = locale ? String(locale).replaceAll('_', '-') : undefined
  return (amount / 10 ** decimals).toLocaleString(tag, format)
}
