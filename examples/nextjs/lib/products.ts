/** What the shop sells. `cents` is only shown, so keep it equal to the price at Stripe. */
export const PACK = { price: 'price_pack', cents: 900, credits: 50_000 }
export const MONTHLY = { price: 'price_monthly', cents: 1900, credits: 200_000, interval: 'month' }
export const YEARLY = { price: 'price_yearly', cents: 19_000, credits: 2_400_000, interval: 'year' }
export const PLANS = [MONTHLY, YEARLY]

export const WELCOME_CREDITS = 2000
/** Credits for one token. */
export const TOKEN_PRICE = { input: 1, output: 4 }
export const MAX_PROMPT_LENGTH = 200

export function findPlan(price: string | null | undefined) {
  return PLANS.find((plan) => plan.price === price)
}
