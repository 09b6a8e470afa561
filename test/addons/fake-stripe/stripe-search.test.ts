/** The query language of the fake Stripe's search. */
import { manualClock } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import { expect, test } from 'vitest'

const NAMES = ['the "big" one', "Ann's", 'a\\b', 'this or that', 'this']

/** The names of the intents that a query finds, or the HTTP status of its error. */
async function search(query: string): Promise<string[] | number> {
  const clock = manualClock()
  const stripe = createStripe({ clock })
  const url = 'https://api.stripe.com/v1/payment_intents'
  const headers = { authorization: 'Bearer sk_test_1' }
  for (const name of NAMES) {
    const body = String(new URLSearchParams({ amount: '500', currency: 'eur', 'metadata[name]': name }))
    await stripe.fetch(url, { method: 'POST', headers, body })
  }
  clock.advance(61_000)
  const response = await stripe.fetch(`${url}/search?${String(new URLSearchParams({ query }))}`, { headers })
  const { data } = (await response.json()) as { data?: { metadata: { name: string } }[] }
  return data?.map(({ metadata }) => metadata.name) ?? response.status
}

test.each([
  [String.raw`metadata["name"]:"the \"big\" one"`, ['the "big" one']],
  [String.raw`metadata['name']:'Ann\'s' OR metadata["name"]:"a\\b"`, ['a\\b', "Ann's"]],
  ['metadata["name"]:"this or that" AND currency:"eur"', ['this or that']],
  ['metadata["name"]:"the "big" one"', 400],
  ['currency:"eur" AND currency:"eur" OR currency:"usd"', 400],
])('the search query %s finds %j', async (query, found) => {
  expect(await search(query)).toEqual(found)
})
