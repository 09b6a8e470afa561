/** Conformance cases for listing, counting and paging. */
import type { EntryState } from 'billonce/admin'
import type { JournalEntry, ListFilter } from 'billonce/extend'
import type { Cases } from './helpers.ts'
import {
  assert,
  assertEqual,
  assertSameItems,
  buildChangedEntries,
  collect,
  fill,
  insert,
  matchesFilter,
} from './helpers.ts'
import { SAMPLE_STATES, sampleEntry } from './samples.ts'

export const LISTING_CASES: Cases = {
  'deliverable entries of one endpoint and scope are listed in the order of naming': async ({ open }) => {
    const store = await open()
    const inGroup = await fill(store, 8, {})
    await fill(store, 3, { scope: 'org_2/test' })
    await fill(store, 2, { endpoint: 'https://other.example.com/', kind: 'credits' })
    for (const state of SAMPLE_STATES.slice(2)) await insert(store, sampleEntry({ operationId: state, state }))
    const sending = sampleEntry({ operationId: 'late', state: 'sending', namedAtMs: 1_760_000_999_000 })
    await insert(store, sending)

    assertEqual(
      await store.listDeliverable({ endpoint: sending.endpoint, scope: sending.scope }, 100),
      { entries: [...inGroup, sending], unreadable: 0 },
      'all',
    )
    for (const limit of [1, 2, 3, 4, 8, 9]) {
      assertEqual(
        await collect((after) => store.listDeliverable(sending, limit, after), limit),
        [...inGroup, sending],
        `in pages of ${limit}`,
      )
    }
    assertEqual(
      await store.listDeliverable({ endpoint: 'no', scope: 'no' }, 10),
      { entries: [], unreadable: 0 },
      'of nobody',
    )

    const toCount = (endpoint: string, scope: string, state: EntryState, count: number): unknown => ({
      endpoint,
      scope,
      state,
      count,
    })
    assertSameItems(
      await store.countOpen(),
      [
        toCount(sending.endpoint, sending.scope, 'pending', 8),
        toCount(sending.endpoint, sending.scope, 'sending', 1),
        toCount(sending.endpoint, sending.scope, 'accepted', 1),
        toCount(sending.endpoint, sending.scope, 'unknown', 1),
        toCount(sending.endpoint, 'org_2/test', 'pending', 3),
        toCount('https://other.example.com/', sending.scope, 'pending', 2),
      ],
      'countOpen',
    )
  },

  'pages stay in place while entries are settled between them': async ({ open }) => {
    const store = await open()
    const other = await open()
    const entries = await fill(store, 25, {})
    const sample = sampleEntry()
    const settle = async (entry: JournalEntry): Promise<void> =>
      assertEqual(
        await store.replace({
          ...sampleEntry({ ...entry, state: 'succeeded', version: entry.version + 1 }),
          namedAtMs: entry.namedAtMs,
        }),
        true,
        'settle',
      )

    const first = await store.listDeliverable(sample, 10)
    assertEqual(first.entries, entries.slice(0, 10), 'first page')

    // Between two page reads, settle the whole first page, as background delivery does, and two entries of the next
    // page.
    for (const entry of [...entries.slice(0, 10), ...entries.slice(12, 14)]) await settle(entry)
    assert(typeof first.next === 'string', 'a cursor is text')
    const second = await other.listDeliverable(sample, 10, first.next)
    assertEqual(second.entries, [...entries.slice(10, 12), ...entries.slice(14, 22)], 'second page')

    for (const entry of second.entries) await settle(entry)
    await insert(store, sampleEntry({ operationId: 'new', namedAtMs: 1_770_000_000_000 }))
    const third = await store.listDeliverable(sample, 3, second.next)
    assertEqual(third.entries, entries.slice(22), 'third page')

    const left = await collect((after) => store.listDeliverable(sample, 10, after))
    assertEqual(
      left.map(({ operationId }) => operationId),
      [...entries.slice(22).map(({ operationId }) => operationId), 'new'],
      'the remaining entries',
    )
  },

  'an entry that is closed and opened again is counted correctly': async ({ open }) => {
    const store = await open()
    const sample = sampleEntry()
    await insert(store, sampleEntry())
    for (const [index, state] of (['canceled', 'pending', 'sending', 'unknown', 'succeeded'] as const).entries()) {
      assertEqual(await store.replace(sampleEntry({ version: index + 2, state })), true, `to ${state}`)
      const count = state === 'pending' || state === 'sending' ? 1 : 0
      assertEqual((await store.listDeliverable(sample, 10)).entries.length, count, `listed when ${state}`)
      const { endpoint, scope } = sample
      const open = ['canceled', 'succeeded'].includes(state) ? [] : [{ endpoint, scope, state, count: 1 }]
      assertEqual(await store.countOpen(), open, `counted when ${state}`)
    }
  },

  'list filters by every field and pages over all states': async ({ open }) => {
    const store = await open()
    const entries: JournalEntry[] = []
    for (const [index, state] of SAMPLE_STATES.entries()) {
      for (const [place, scope] of ['org_1/test', 'org_2/test'].entries()) {
        entries.push(
          sampleEntry({
            operationId: `order-${index}`,
            kind: index % 2 === 0 ? 'charge' : 'credits',
            endpoint: index < 4 ? 'one' : 'two',
            scope,
            state,
            namedAtMs: 1_760_000_000_000 + index * 10 + place,
          }),
        )
      }
    }
    for (const entry of entries) await insert(store, entry)

    const filters: readonly ListFilter[] = [
      {},
      { endpoint: 'one' },
      { scope: 'org_2/test' },
      { kind: 'credits' },
      { operationId: 'order-3' },
      { states: ['succeeded', 'rejected', 'canceled'] },
      { states: ['pending'] },
      { states: ['pending', 'sending', 'accepted', 'unknown'] },
      { states: ['unknown', 'accepted', 'canceled'] },
      { endpoint: 'one', scope: 'org_1/test', states: ['sending', 'unknown', 'accepted'] },
      { endpoint: 'one', scope: 'org_2/test', kind: 'charge', operationId: 'order-2', states: ['accepted', 'unknown'] },
      { scope: 'org_1/test', kind: 'credits', states: ['sending', 'unknown'] },
      { operationId: 'order-3', states: ['unknown'] },
      { states: [] },
      { endpoint: undefined, states: undefined },
      { endpoint: 'two', scope: 'org_1/test', kind: 'charge', states: ['succeeded', 'canceled'] },
      { endpoint: 'one', operationId: 'order-6' },
      { scope: 'org_3/test' },
    ]

    for (const filter of filters) {
      const wanted = entries.filter((entry) => matchesFilter(entry, filter))
      for (const limit of [1, 5, 100]) {
        const listed = await collect((after) => store.list(filter, limit, after), limit)
        assertSameItems(listed, wanted, `list ${JSON.stringify(filter)} in pages of ${limit}`)
        const matching = listed.filter((entry) => entry.endpoint === 'one' && entry.scope === 'org_1/test')
        assertEqual(
          matching,
          matching.toSorted((a, b) => a.namedAtMs - b.namedAtMs),
          'the order within one endpoint and scope',
        )
      }
    }
  },

  'a hint in a filter may be ignored, and hides no entry that is needed': async ({ open }) => {
    const store = await open()
    const contradicted = buildChangedEntries().find((entry) => entry.contradiction) as JournalEntry
    await insert(store, contradicted)

    const keyPrefix = contradicted.key.slice(0, 8)
    const skipInBackoff = { fromMs: 0, untilMs: 1 }
    const hints = [
      { keyPrefix },
      { createdFromMs: contradicted.namedAtMs },
      { contradicted: true },
      { flagged: true },
      { skipInBackoff },
      { later: true },
    ] as const
    for (const list of [store.list.bind(store), store.listNewest?.bind(store) ?? []].flat()) {
      for (const hint of hints) {
        const listed = await collect((after) => list({ states: ['succeeded'], ...hint }, 10, after))
        assertEqual(listed, [contradicted], `the listing with the hint ${JSON.stringify(hint)}, which you may ignore`)
      }
    }
  },

  'the hint createdFromMs hides no entry that was created at or after that time': async ({ open }) => {
    const store = await open()
    const needed = (await fill(store, 6, {})).slice(2)
    const { endpoint, scope, namedAtMs: createdFromMs } = needed[0] as JournalEntry

    const filters: readonly ListFilter[] = [
      { scope },
      { endpoint },
      { endpoint, scope },
      { endpoint, scope, states: ['pending'] },
    ]
    for (const filter of filters) {
      const listed = await collect((after) => store.list({ ...filter, createdFromMs }, 3, after), 3)
      const recent = listed.filter(({ namedAtMs }) => namedAtMs >= createdFromMs)
      assertEqual(recent, needed, `list ${JSON.stringify(filter)} with the hint, which you may ignore`)
    }
  },
}
