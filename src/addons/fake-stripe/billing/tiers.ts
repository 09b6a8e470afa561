/** Tiered prices: https://docs.stripe.com/subscriptions/pricing-models/tiered-pricing */
import { malformed } from '../errors.ts'
import { readChoice, readInteger, readObject, type Params } from '../form.ts'

export interface Tiers {
  readonly mode: 'graduated' | 'volume'
  readonly steps: readonly Readonly<Record<'flat_amount' | 'unit_amount' | 'up_to', number | null>>[]
}

/**
 * @returns `undefined` unless the parameters are those of a tiered price
 * @throws {ApiError} 400
 */
export function readTiers(params: Params): Tiers | undefined {
  if (readChoice(params, 'billing_scheme', ['per_unit', 'tiered']) !== 'tiered') return undefined
  const mode = readChoice(params, 'tiers_mode', ['graduated', 'volume'] as const)
  const tiers = readObject(params, 'tiers')
  const steps = Object.keys(tiers).map((index) => {
    const tier = readObject(tiers, index)
    return {
      flat_amount: readInteger(tier, 'flat_amount') ?? null,
      unit_amount: readInteger(tier, 'unit_amount') ?? null,
      up_to: tier['up_to'] === 'inf' ? null : (readInteger(tier, 'up_to') ?? 0),
    }
  })
  if (mode && steps.at(-1)?.up_to === null) return { mode, steps }
  throw malformed('A tiered price needs tiers_mode, and a last tier with up_to=inf.', { param: 'tiers' })
}

/** Splits a quantity as an invoice does: a line for the units of each tier, and one of quantity 0 for each flat fee. */
export function splitByTier({ mode, steps }: Tiers, quantity: number): { quantity: number; amount: number }[] {
  const lines = []
  let billed = 0
  for (const { flat_amount, unit_amount, up_to } of steps) {
    const reached = Math.min(quantity, up_to ?? Infinity)
    if (mode === 'volume' && reached < quantity) continue
    lines.push({ quantity: reached - billed, amount: (reached - billed) * (unit_amount ?? 0) })
    if (flat_amount) lines.push({ quantity: 0, amount: flat_amount })
    if (reached === quantity) break
    billed = reached
  }
  return lines
}
