/** Conformance cases for `listSuccesses`. A journal without that method passes them. */
import type { JournalEntry, SuccessFilter } from 'billonce/extend'
import type { Cases } from './helpers.ts'
import { assertEqual, assertSameItems, insert } from './helpers.ts'
import { SAMPLE_STATES, sampleEntry } from './samples.ts'
import type { Sample } from './samples.ts'

const AT_MS = 1_760_000_100_000.5
const SIDES = ['earlier', 'later'] as const

/** Builds an entry that was settled `offsetMs` after `AT_MS`. */
function buildSuccess(operationId: string, offsetMs: number, sample: Sample = {}): JournalEntry {
  const entry = sampleEntry({ operationId, state: 'succeeded', ...sample })
  return 'settledAtMs' in entry ? { ...entry, settledAtMs: AT_MS + offsetMs } : entry
}

function buildFilter(side: SuccessFilter['side'], atMs = AT_MS): SuccessFilter {
  const { endpoint, scope, kind } = sampleEntry()
  return { endpoint, scope, kind, atMs, side }
}

export const SUCCESS_CASES: Cases = {
  'listSuccesses, if there is one, returns the successes that were settled nearest to a time': async ({ open }) => {
    const store = await open()
    if (!store.listSuccesses) return

    // They are created in another order than they are settled, as a backlog is.
    for (const [index, offsetMs] of [20, -0.25, 0, -30, 0.25, -20, 30].entries())
      await insert(store, buildSuccess(String(offsetMs), offsetMs, { namedAtMs: 1_760_000_000_000 + index }))

    const expected = { earlier: ['0', '-0.25', '-20', '-30'], later: ['0', '0.25', '20', '30'] }
    for (const side of SIDES) {
      for (const limit of [1, 3, 256]) {
        const listed = await store.listSuccesses(buildFilter(side), limit)
        const operationIds = listed.map(({ operationId }) => operationId)
        assertEqual(operationIds, expected[side].slice(0, limit), `the nearest ${limit} on the ${side} side`)
      }
    }
    assertEqual(await store.listSuccesses(buildFilter('earlier', AT_MS - 31), 10), [], 'before the first success')
    assertEqual(await store.listSuccesses(buildFilter('later', AT_MS + 31), 10), [], 'after the last success')
  },

  'listSuccesses, if there is one, skips other entries, and contradicted or pruned successes': async ({ open }) => {
    const store = await open()
    if (!store.listSuccesses) return

    const wanted = { earlier: buildSuccess('earlier', -1), later: buildSuccess('later', 1) }
    const contradiction = { atMs: 3, attempt: null, word: 'refused', receipt: null, rejection: null } as const
    const others = [
      ...SAMPLE_STATES.filter((state) => state !== 'succeeded').map((state) => buildSuccess(state, 0, { state })),
      buildSuccess('endpoint', 0, { endpoint: 'https://other.example.com/' }),
      buildSuccess('scope', 0, { scope: 'org_2/test' }),
      buildSuccess('kind', 0, { kind: 'usage' }),
      buildSuccess('pruned', 0, { body: null }),
      { ...buildSuccess('contradicted', 0), contradiction },
    ]
    for (const entry of [...others, wanted.earlier, wanted.later]) await insert(store, entry)

    for (const side of SIDES) assertEqual(await store.listSuccesses(buildFilter(side), 1), [wanted[side]], side)
  },

  'listSuccesses, if there is one, returns every revision that has succeeded since its insert': async ({ open }) => {
    const store = await open()
    if (!store.listSuccesses) return

    const revisions = [1, 2].map((revision) => sampleEntry({ revision }))
    for (const entry of revisions) await store.insert(entry, await store.history(entry))
    const settled = revisions.map(({ operationId, revision }) => buildSuccess(operationId, 0, { revision, version: 2 }))
    for (const entry of settled) await store.replace(entry)

    for (const side of SIDES) assertSameItems(await store.listSuccesses(buildFilter(side), 10), settled, side)
  },

  'listSuccesses, if there is one, leaves out unreadable entries': async ({ location, open }) => {
    const store = await open()
    if (!store.listSuccesses || !location.editText) return

    const [newer, torn, readable] = [buildSuccess('newer', 1), buildSuccess('torn', 2), buildSuccess('readable', 3)]
    for (const entry of [newer, torn, readable]) await insert(store, entry)
    await location.editText(newer, () => '[999,{"of":"later"}]')
    await location.editText(torn, (text) => text.slice(0, text.length / 2))

    assertEqual(await store.listSuccesses(buildFilter('later'), 10), [readable], 'listSuccesses')
  },
}
