/** Every recipe has a test that runs its code. */
import { existsSync, globSync } from 'node:fs'
import { basename, join } from 'node:path'
import { expect, test } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'

/** For each recipe, a file in test/ that runs its code and asserts the result. Compiling the code is not enough. */
const RUN_BY = {
  'aws-lambda': 'docs/serverless',
  axios: 'docs/own-api',
  'changed-base-url': 'docs/troubleshooting',
  'checkout-mongoose': 'docs/checkout-mongoose',
  'checkout-provider': 'docs/card-providers',
  'cloudflare-worker': 'docs/serverless',
  'compare-payments': 'docs/compare-payments',
  'copy-entries': 'docs/copy-journals',
  'copy-new-operations': 'docs/copy-journals',
  'correct-status': 'docs/own-api',
  'custom-write': 'docs/own-api',
  drizzle: 'docs/orms',
  'durable-object': 'docs/serverless',
  'failure-after-billing': 'testing/check-server-express',
  'frozen-cart': 'docs/checkout-cart',
  'github-webhook': 'docs/inbox',
  'give-credits': 'docs/credits',
  graphql: 'docs/own-api',
  'guest-order-token': 'docs/checkout-pages',
  'job-queues': 'docs/alert-checks',
  'lago-seats': 'usage/usage',
  'offline-till': 'docs/offline',
  'payment-link': 'docs/payment-link',
  'reconcile-checkout': 'docs/card-providers',
  'renewals-job': 'docs/saved-cards',
  'replace-charges': 'docs/runbooks',
  'reserve-stock': 'docs/stripe-checkout',
  'service-worker': 'docs/offline',
  'spend-credits-in-an-app': 'docs/credits',
  'sqlite-once': 'docs/inbox',
  'stop-billing': 'docs/personal-data',
  'stripe-card-fields': 'docs/checkout-pages',
  'stripe-embedded-form': 'docs/stripe-checkout',
  'stripe-mongoose': 'docs/stripe-mongoose',
  'stripe-subscriptions': 'docs/subscriptions',
  'stripe-tutorial': 'docs/start',
  supabase: 'docs/own-api',
  'test-a-checkout': 'docs/start',
  'test-a-decline': 'docs/testing',
  'test-runners': 'testing/jest',
  'token-refresh': 'docs/offline',
  'unique-column': 'docs/own-api',
  'usage-dialect': 'usage/usage',
  'visible-time': 'docs/page-unload',
  'waiting-list': 'docs/offline-browser',
  'webhook-route': 'docs/evidence',
}

const recipes = globSync('docs/recipes/*.md', { cwd: repositoryRoot })
  .map((path) => basename(path, '.md'))
  .filter((name) => name !== 'README')
  .toSorted()

test('every recipe names a test that runs it', () => {
  const isMissing = (name: string): boolean => !existsSync(join(repositoryRoot, `test/${name}.test.ts`))

  expect(Object.keys(RUN_BY).toSorted()).toEqual(recipes)
  expect(Object.values(RUN_BY).filter(isMissing)).toEqual([])
})
