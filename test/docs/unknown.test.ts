/**
 * docs/unknown.md has a row for every reason that the types have, and for none that they do not. What the reasons come from
 * is in test/desk/reasons.test.ts.
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe, expect, test } from 'vitest'
import { ENDED, MEANINGS, WAITS } from '../../src/cli/words.ts'
import { keyWindowMs } from '../../src/core/receiver/receiver.ts'
import { readOptions } from '../../src/core/client/options.ts'
import { repositoryRoot } from '../support/bundle.ts'
import { blocksOf, rowsOf, textOf } from './markdown.ts'

const guide = textOf('docs/unknown.md')

/** The members of a union of texts, as its source has them; names of other unions are followed. */
function membersOf(file: string, name: string): readonly string[] {
  const source = readFileSync(join(repositoryRoot, 'src', file), 'utf8')
  const after = source.slice(source.indexOf(`export type ${name} =`))
  const body = after.slice(after.indexOf('=') + 1).split(/\n(?:export|const|interface|type|function|\/\*\*)/)[0] ?? ''
  const code = body.replaceAll(/\/\*\*.*?\*\//gs, '')
  const texts = [...code.matchAll(/'([a-z-]+)'/g)].map(([, text = '']) => text)
  return code.includes('NotAccepted') ? [...texts, ...membersOf('core/model/verdict.ts', 'NotAccepted')] : texts
}

const sending = membersOf('core/model/entry.ts', 'SendingReason')
const unknown = [...membersOf('core/model/entry.ts', 'UnknownReason'), 'contradicted']

test('the types are read as they are', () => {
  expect(sending).toContain('in-flight')
  expect(sending).toContain('misrouted')
  expect(unknown).toContain('takes-no-key')
  expect(sending.length + unknown.length).toBe(22)
})

test('each reason has one row, with the words of the command line and a next step', () => {
  const printed: Record<string, string> = { ...WAITS, ...ENDED, contradicted: MEANINGS.contradicted }
  const rows = rowsOf(guide, 'Reasons')
  expect(rows).toHaveLength(sending.length + unknown.length)
  for (const reason of [...sending, ...unknown]) {
    const delivery = sending.includes(reason) ? 'continues' : 'ended'
    expect(rows).toContainEqual([`\`${reason}\``, delivery, printed[reason], expect.stringMatching(/\.$/)])
  }
})

test('the customer never reads that the payment failed', () => {
  const rows = rowsOf(guide, 'What to do when the answer is unknown')
  expect(rows.map(([delivery]) => delivery)).toEqual(['`continues`', '`ended`'])
  for (const row of rows) {
    expect(row[2]).toContain('your payment')
    expect(row[2]).not.toMatch(/fail|declin|n[o']t (?:been )?charged|nothing was|try again|error/i)
  }
})

describe('the tables', () => {
  const first = (heading: string): readonly string[] => rowsOf(guide, heading).map(([cell]) => cell?.slice(1, -1) ?? '')

  test('have every way in which evidence is refused', () => {
    expect(first('What is refused')).toEqual(membersOf('core/model/judgement.ts', 'EvidenceRefusal'))
  })

  test('have every way in which a revision is refused', () => {
    expect(first('Another card').toSorted()).toEqual(membersOf('core/errors.ts', 'RevisionRefusal').toSorted())
  })

  test('have every finding', () => {
    expect(first('Evidence')).toEqual(['applied', 'not-applied', 'nothing'])
  })
})

test('the defaults that it names are those of the code', () => {
  const { dialect } = readOptions({
    baseUrl: 'https://api.example.com',
    scope: 'a',
  })
  expect(guide).toContain('finalMs: 30 * DAY_MS, // bodies and receipts; the default')
  expect(guide).toContain('namesMs: { usage: 40 * DAY_MS }, // names, by kind; the default')
  expect(guide).toContain(`\`longestRequestMs\` (${dialect.longestRequestMs / 60_000} minutes)`)
  expect(textOf('docs/client.md')).toContain(`stops after ${keyWindowMs(dialect, 'charge') / 3_600_000} hours`)
})

test('it has code for a webhook, a look-up, a decision and another card', () => {
  const code = blocksOf(guide, 'ts')
    .map((block) => block.code)
    .join('\n')
  for (const word of [
    'timingSafeEqual',
    'reconcile',
    "source: 'decision'",
    'revision + 1',
    'retryRejected',
    'prune(billing',
  ]) {
    expect(code).toContain(word)
  }
})

test('the README leads to it', () => {
  expect(textOf('README.md')).toContain('(docs/unknown.md)')
})
