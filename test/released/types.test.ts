/** Programs that compiled against a release still compile: each export is compared as argument, result and `typeof`. */
import { mkdirSync, mkdtempSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, test } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { runCompiler } from '../support/compile.ts'
import { copyTree, removeTree } from '../support/files.ts'
import { ALL_RELEASES } from '../support/releases.ts'
import { type Growth, writeComparisons } from './type-comparison.ts'

const GROWTH: Growth = {
  objects: [
    'BillingClient',
    'CheckoutSession',
    'Credits',
    'EntryView',
    'Hold',
    'Inbox',
    'Intent',
    'Invoice',
    'JournalHealth',
    'Meter',
    'OnceRequest',
    'PaymentStore',
    'Receiver',
    'Reversal',
    'Stripe',
    'StripeLedger',
    'StripePayments',
    'Subscription',
    'Tenants',
  ],
  methods: { StripePayments: ['checkout', 'nextOrderId', 'resume'] },
  unions: { BillingEvent: 'type', EntryAlertReason: '', PaymentStepEvent: 'type', Unclear: '', UnknownReason: '' },
  fields: {
    ApiResult: ['url'],
    CheckoutSession: ['customer_creation', 'mode', 'ui_mode'],
    PaymentStepEvent: ['name'],
    Subscription: ['status'],
  },
}

/**
 * What a later release has already changed, so that one set of types cannot serve both. Each is still compared with the
 * later release. Never add the latest release here: fix the type instead.
 */
const SUPERSEDED: Record<string, readonly string[]> = {
  '0.1.0': [
    'OpenOperationsFilter as result', // `states` accepts final states
    'Answer as result', // the code `other-payment`
    'EvidenceInput as result', // a receipt may be a string
    'LookUpResult as result',
    'Intent as result', // the fake Stripe's manual capture
    'LostReply as result', // `networkCode` may be undefined
    'StripePaymentsOptions as result', // several webhook secrets
    'microsoftGraph as typeof',
    'stripeEvents as typeof',
    'readEvidence as argument', // it took an internal object, which no program had
    'readEvidence as result',
    'readEvidence as typeof',
  ],
  '0.2.0': [
    'OpenOperationsFilter as result', // `states` accepts final states
    'Order as result', // `createdAt` may be a number
  ],
}

const archives = join(import.meta.dirname, 'data/declarations')
// Inside the repository, so that the declarations find their dependencies.
mkdirSync(join(repositoryRoot, '.cache'), { recursive: true })
const folder = mkdtempSync(join(repositoryRoot, '.cache/types-'))

beforeAll(() => {
  copyTree(join(repositoryRoot, 'package.json'), join(folder, 'package.json'))
  const emit = [
    '-p',
    'tsconfig.build.json',
    '--emitDeclarationOnly',
    '--noCheck',
    '--isolatedDeclarations',
    'false',
    '--outDir',
    join(folder, 'dist'),
  ]
  expect(runCompiler(repositoryRoot, emit)).toEqual([])
})
afterAll(() => removeTree(folder))

/** Compiles the comparisons of one release, so that no test or hook gets slower with the next. */
function findBrokenUses(release: string): { what: string; error: string }[] {
  const comparisons = writeComparisons(join(archives, `${release}.tgz`), join(folder, release), GROWTH)
  const config = {
    extends: '../../tsconfig.json',
    compilerOptions: { customConditions: [], verbatimModuleSyntax: false },
    include: [`${release}/**/*`],
  }
  writeFileSync(join(folder, 'tsconfig.json'), JSON.stringify(config))

  // Each further checker would resolve today's types again.
  const reported = runCompiler(folder, ['--checkers', '1'])
  // TS2842 is about the names in a declared function's destructured parameters, which mean nothing to a caller.
  // One such name in 0.15.0 is an internal field, in a file that no public declaration imports.
  const isAboutParameterName = (error: string): boolean =>
    error.includes('error TS2842') || error.startsWith('0.15.0/dist/core/model/advice.ts(5,69)')

  return reported
    .filter((error) => !isAboutParameterName(error))
    .map((error) => {
      const comparison = comparisons.get(error.slice(0, error.indexOf(',')))
      return { what: comparison ? `${comparison.name} as ${comparison.use}` : 'the declarations', error }
    })
}

test.each(ALL_RELEASES)('every export of %s works as argument, as result and as typeof', (release) => {
  const broken = findBrokenUses(release)

  const superseded = SUPERSEDED[release] ?? []
  const news = new Map(broken.filter(({ what }) => !superseded.includes(what)).map(({ what, error }) => [what, error]))
  expect([...news].map(([what, error]) => `${what}: ${error.trim()}`).join('\n')).toBe('')
  // Also shows that the comparison finds what it should.
  expect(new Set(broken.map(({ what }) => what))).toEqual(new Set(superseded))
})
