/** No history reaches the 13th revision, so these run on a copy of the sources that reuses keys from the first. */
// @module-tag full
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, describe, expect, test } from 'vitest'
import { repositoryRoot } from '../../../support/bundle.ts'
import { copyTree } from '../../../support/files.ts'
import { countHistories, SEED } from '../../../support/length.ts'
import { loadPackage } from '../../../support/load-bundled.ts'
import { hasReleases, PREVIOUS_RELEASE } from '../../../support/releases.ts'
import { virtualTime } from '../../../support/world.ts'
import { createHistory, createRejectedHistory, simulate } from './history.ts'
import { loadPayments } from './releases.ts'
import type { CreatePayments } from './releases.ts'

virtualTime()

const HISTORIES = countHistories(300)
let current: CreatePayments

beforeAll(async () => {
  const writeCopy = (folder: string): void => {
    for (const name of ['src', 'package.json']) copyTree(join(repositoryRoot, name), join(folder, name))

    const file = join(folder, 'src/addons/stripe/order/key-reuse.ts')
    const source = readFileSync(file, 'utf8')
    expect(source).toContain('MAX_SINGLE_USE_KEYS = 12')
    writeFileSync(file, source.replace('MAX_SINGLE_USE_KEYS = 12', 'MAX_SINGLE_USE_KEYS = -1000'))
  }

  current = (await loadPackage<{ stripePayments: CreatePayments }>(writeCopy, ['billonce/stripe'])).stripePayments
})

describe.for([
  ['any history', createHistory],
  ['a rejected job', createRejectedHistory],
] as const)(
  'the order invariants hold with reused keys, in %s',
  { timeout: 120_000 + HISTORIES * 500 },
  ([, create]) => {
    const histories = Array.from({ length: HISTORIES }, (_, index) => create(SEED + index))

    test('alone', async () => {
      const report = await simulate(histories, { current })
      expect(report === '', report).toBe(true)
    })

    test.skipIf(!hasReleases())('beside the previous release', async () => {
      const report = await simulate(histories, { current, previous: await loadPayments(PREVIOUS_RELEASE) })
      expect(report === '', report).toBe(true)
    })
  },
)
