/** Other customers of the same Stripe account. */
import type { Stripe } from 'billonce/testing/stripe'
import { flushPending } from '../../../support/world.ts'

/** The header of a request that stands for Stripe's own work, or for another shop process. No fault hits it. */
export const INTERNAL = 'x-inside-stripe'

/** Sends a POST that does not come from the code under test. */
export async function postToStripe(stripe: Stripe, path: string, body: string, account?: string): Promise<void> {
  const headers = {
    authorization: 'Bearer sk_test_1',
    [INTERNAL]: 'true',
    ...(account && { 'stripe-account': account }),
  }
  await stripe.handle({ method: 'POST', url: `https://api.stripe.com/v1/${path}`, headers: new Headers(headers), body })
}

/** Creates more sessions than fit on one page of Stripe's list. */
export async function addTraffic(stripe: Stripe, account?: string): Promise<void> {
  stripe.addTraffic({ open: 101, account })
  await flushPending()
}

export function isTraffic(object: { readonly metadata?: unknown }): boolean {
  return readMetadata(object)['traffic'] !== undefined
}

export function readMetadata({ metadata }: { readonly metadata?: unknown }): Record<string, string | undefined> {
  return (metadata ?? {}) as Record<string, string | undefined>
}

/**
 * Ends a page of a list after its first object of another customer. Each such object then stands for a hundred, so a
 * few of them cost a reader as many requests as a busy account would.
 */
export async function endPageAtTraffic(response: Response): Promise<Response> {
  const page = (await response.json()) as { data?: { metadata?: unknown }[] }
  const length = (page.data?.findIndex(isTraffic) ?? -1) + 1
  const isCut = length > 0 && length < (page.data?.length ?? 0)
  return Response.json(isCut ? { ...page, data: page.data?.slice(0, length), has_more: true } : page, response)
}
