const number = new Intl.NumberFormat('en')
const change = new Intl.NumberFormat('en', { signDisplay: 'exceptZero' })
const price = new Intl.NumberFormat('en', { style: 'currency', currency: 'EUR', trailingZeroDisplay: 'stripIfInteger' })
const day = new Intl.DateTimeFormat('en', { dateStyle: 'medium', timeZone: 'UTC' })
const time = new Intl.DateTimeFormat('en', {
  dateStyle: 'medium',
  timeStyle: 'short',
  hourCycle: 'h23',
  timeZone: 'UTC',
})

export const formatNumber = (value: number) => number.format(value).replace('-', '−')
export const formatChange = (value: number) => change.format(value).replace('-', '−')
export const formatPrice = (cents: number) => price.format(cents / 100)
export const formatDay = (date: Date) => `${day.format(date)} (UTC)`
export const formatTime = (date: Date) => `${time.format(date)} UTC`
