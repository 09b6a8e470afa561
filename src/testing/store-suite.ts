/**
 * The conformance suite for journals: one case for each guarantee in core/journal/store.ts. It runs in any test runner,
 * in Node or a browser. Each journal needs its own additional tests for a corrupt file or database.
 */
import type { IdempotencyKey, OperationId } from 'billonce'
import type { EntryState } from 'billonce/desk'
import type { JournalEntry, JournalStore, ListFilter, Page, Seen } from 'billonce/extend'

/** A storage location for a journal, such as a file or a database. It starts empty. */
export interface StorePlace {
  /**
   * Opens the journal at this location. Reopening gives the same content, and several stores may be open at once, as in
   * several tabs or processes. A non-persistent journal (`keeps: false`) returns the same store each time.
   */
  open(): Promise<JournalStore> | JournalStore
  /** Whether entries persist after all stores at this location are closed. */
  readonly keeps: boolean
  /**
   * Changes the stored text of an entry directly, as a person or another version might do. For journals that store
   * entries in our format. Without it, the cases about unreadable entries are skipped.
   */
  editText?(entry: JournalEntry, edit: (text: string) => string): Promise<void>
  /** Deletes the location. The suite closes all its stores first. */
  dispose(): Promise<void> | void
}

export interface SuiteCase {
  readonly name: string
  /** Rejects with an `Error` that describes the failure. Each run uses a new location. */
  readonly run: () => Promise<void>
}

/**
 * The cases that a journal must pass, ours or yours.
 *
 * @param newPlace makes a new, empty place; called once for each case
 * @example
 * for (const { name, run } of storeSuite(() => myPlace())) test(name, run)
 */
export function storeSuite(newPlace: () => StorePlace | Promise<StorePlace>): readonly SuiteCase[] {
  const toSuiteCase = ([name, body]: readonly [string, (site: Site) => Promise<void>]): SuiteCase => ({
    name,
    run: async () => {
      const place = await newPlace()
      const opened: JournalStore[] = []
      const open = async (): Promise<JournalStore> => {
        const store = await place.open()
        opened.push(store)
        return store
      }
      try {
        await body({ place, open })
      } finally {
        await Promise.all(opened.map((store) => store.close()))
        await place.dispose()
      }
    },
  })
  return Object.entries(CASES).map(toSuiteCase)
}

/** The fields that a sample can set. The fields of its state are added. */
export interface Sample {
  readonly scope?: string
  readonly kind?: string
  readonly subject?: string | null
  readonly operationId?: string
  readonly revision?: number
  readonly endpoint?: string
  readonly key?: string
  readonly version?: number
  readonly state?: EntryState
  readonly namedAtMs?: number
  readonly body?: string | null
}

/** Builds a complete entry for tests. Its key is derived from its operation ID unless one is given. */
export function sampleEntry(sample: Sample = {}): JournalEntry {
  const {
    scope = 'org_1/test',
    kind = 'charge',
    subject = null,
    operationId = 'order-1',
    revision = 1,
    endpoint = 'https://api.example.com/',
    key = `key/${JSON.stringify([scope, kind, subject, operationId, revision])}`,
    version = 1,
    state = 'pending',
    namedAtMs = 1_760_000_000_000,
    body = '{"amount":1250,"currency":"eur"}',
  } = sample
  const base = {
    version,
    key: key as IdempotencyKey,
    endpoint,
    endpointNamed: false,
    scope,
    kind,
    subject,
    operationId: operationId as OperationId,
    revision,
    request: {
      method: 'POST',
      path: 'v1/charges',
      keyHeader: { name: 'Idempotency-Key', value: key },
      contentType: 'application/json',
      headers: { 'api-version': '2026-01-01' },
      body,
    },
    fingerprint: { amount: 'a', currency: 'c' },
    expected: { amount: 1250, currency: 'eur' },
    volatileFields: [],
    dialect: { name: 'standard', version: 1 },
    keyed: true,
    longestRequestMs: 120_000,
    namedAtMs,
    eventAtMs: null,
    mayPredateJournal: false,
    window: { names: 'shared' as const, startAtMs: namedAtMs, lengthMs: 82_800_000, marginMs: 3_600_000 },
    sendBeforeAtMs: null,
    acceptUntilAtMs: null,
    attemptsBegun: 0,
    attempts: [],
    droppedInDoubt: 0,
    lastAmbiguousAtMs: null,
    claim: null,
    highestWallMs: namedAtMs,
    contradiction: null,
    evidence: [],
    misses: 0,
  }
  const receipt = { id: 'ch_1', status: 'succeeded', reply: { id: 'ch_1', amount: 1250 } }
  const settledAtMs = namedAtMs + 1000
  switch (state) {
    case 'pending':
      return { ...base, state, reason: 'not-yet-tried', nextAttemptAtMs: namedAtMs, notBeforeMs: 0 }
    case 'sending':
      return {
        ...base,
        attemptsBegun: 1,
        attempts: [{ number: 1, beganAtMs: namedAtMs }],
        lastAmbiguousAtMs: namedAtMs,
        claim: { owner: 'somebody', untilMs: namedAtMs + 40_000 },
        state,
        reason: 'in-flight',
        nextAttemptAtMs: namedAtMs,
        notBeforeMs: 0,
      }
    case 'accepted':
      return { ...base, state, receipt, progress: 'processing', nextAction: null }
    case 'unknown':
      return { ...base, state, reason: 'window-over', receipt: null }
    case 'succeeded':
      return { ...base, state, receipt, settledAtMs }
    case 'rejected':
      return {
        ...base,
        state,
        rejection: { kind: 'declined', code: 'card_declined', status: 402, behindKey: true },
        settledAtMs,
      }
    case 'canceled':
      return { ...base, state, by: 'caller', settledAtMs }
  }
}

/** All states of a sample. */
export const SAMPLE_STATES: readonly EntryState[] = [
  'pending',
  'sending',
  'accepted',
  'unknown',
  'succeeded',
  'rejected',
  'canceled',
]

interface Site {
  readonly place: StorePlace
  readonly open: () => Promise<JournalStore>
}

const CASES: Readonly<Record<string, (site: Site) => Promise<void>>> = {
  'an entry is stored unchanged, in every state': async ({ open }) => {
    const store = await open()
    for (const [index, state] of SAMPLE_STATES.entries()) {
      const entry = sampleEntry({ operationId: `order-${index}`, state })
      assertEqual(await store.insert(entry, []), { inserted: true }, `insert in state ${state}`)
      assertEqual(await store.get(entry.endpoint, entry.key), entry, `get in state ${state}`)
    }
    for (const entry of buildChangedEntries()) {
      await insert(store, entry)
      assertEqual(await store.get(entry.endpoint, entry.key), entry, `get of ${entry.operationId}`)
    }
    assertEqual(await store.get('https://api.example.com/', 'no such key'), undefined, 'get of an absent key')
    assertEqual(await store.getByKey('no such key'), [], 'getByKey of an absent key')
    assertEqual(
      await store.history({ scope: 'org_1/test', kind: 'charge', operationId: 'no' }),
      [],
      'history of an absent name',
    )
  },

  'insert takes an entry only if its name is exactly as seen': async ({ open }) => {
    const store = await open()
    const first = sampleEntry({ state: 'rejected', version: 3 })
    const second = sampleEntry({ revision: 2 })
    assertEqual(
      await store.insert(first, [toSeen(second)]),
      { inserted: false, found: [] },
      'insert that saw a missing entry',
    )
    await insert(store, first)
    assertEqual(await store.insert(second, []), { inserted: false, found: [first] }, 'next revision, seen nothing')
    const stale = { ...toSeen(first), version: 2 }
    assertEqual(
      await store.insert(second, [stale]),
      { inserted: false, found: [first] },
      'next revision, seen an older version',
    )
    const twice = [toSeen(first), toSeen(second)]
    assertEqual(await store.insert(second, twice), { inserted: false, found: [first] }, 'next revision, seen too much')
    assertEqual(await store.get(second.endpoint, second.key), undefined, 'the entry after refused inserts')
    assertEqual(await store.insert(second, [toSeen(first)]), { inserted: true }, 'next revision, seen as it is')
    const found = await store.insert(sampleEntry({ revision: 3 }), [toSeen(first)])
    assertSameItems(found.inserted ? [] : found.found, [first, second], 'all revisions are found')
  },

  'insert takes an entry only if its endpoint and key are as seen': async ({ open }) => {
    const store = await open()
    const existing = sampleEntry({ key: 'brought along' })
    await insert(store, existing)
    const otherName = sampleEntry({ operationId: 'order-2', key: 'brought along' })
    assertEqual(
      await store.insert(otherName, []),
      { inserted: false, found: [existing] },
      'the same key under another name',
    )
    const otherPlace = sampleEntry({
      operationId: 'order-2',
      key: 'brought along',
      endpoint: 'https://other.example.com/',
    })
    assertEqual(
      await store.insert(otherPlace, []),
      { inserted: true },
      'the same key and another name at another endpoint',
    )
    assertSameItems(await store.getByKey('brought along'), [existing, otherPlace], 'getByKey')
    assertEqual(await store.get(otherPlace.endpoint, 'brought along'), otherPlace, 'get by endpoint')
  },

  'an insert never overwrites an entry': async ({ open }) => {
    const store = await open()
    const existing = sampleEntry({ state: 'succeeded', version: 4 })
    await insert(store, existing)
    const again = sampleEntry({ body: 'other' })
    assertEqual(
      await store.insert(again, [toSeen(existing)]),
      { inserted: false, found: [existing] },
      'insert over a seen entry',
    )
    assertEqual(await store.get(existing.endpoint, existing.key), existing, 'the entry that was there')
  },

  'a name is found under every endpoint': async ({ open }) => {
    const store = await open()
    const original = sampleEntry()
    const moved = sampleEntry({ endpoint: 'https://moved.example.com/' })
    await insert(store, original)
    assertEqual(
      await store.insert(moved, []),
      { inserted: false, found: [original] },
      'the same name at another endpoint',
    )
    assertEqual(await store.insert(moved, [toSeen(original)]), { inserted: true }, 'the same, seen')
    assertSameItems(await store.history(original), [original, moved], 'history')
  },

  'another scope, kind, subject or id is another name': async ({ open }) => {
    const store = await open()
    const entries = [
      sampleEntry(),
      sampleEntry({ scope: 'org_2/test' }),
      sampleEntry({ kind: 'credits' }),
      sampleEntry({ kind: 'usage', subject: 'api-calls' }),
      sampleEntry({ kind: 'usage', subject: 'gigabytes' }),
      sampleEntry({ kind: 'usage', subject: 'null' }),
      sampleEntry({ kind: 'usage', subject: null }),
      sampleEntry({ operationId: 'Order-1' }),
      sampleEntry({ operationId: 'order-1 ' }),
    ]
    for (const entry of entries) await insert(store, entry)
    for (const entry of entries) assertEqual(await store.get(entry.endpoint, entry.key), entry, 'get')
    assertSameItems(
      await store.history({ scope: 'org_1/test', kind: 'usage', operationId: 'order-1' }),
      entries.slice(3, 7),
      'all subjects',
    )
    assertEqual(
      await store.history({ scope: 'org_2/test', kind: 'charge', operationId: 'order-1' }),
      [entries[1]],
      'own scope',
    )
  },

  'unusual names and bodies are stored unchanged': async ({ open }) => {
    const store = await open()
    const names = [
      'é',
      'e\u0301',
      '中文 🧾',
      `'";--\``,
      '%',
      '_',
      '\\',
      '../..',
      '__proto__',
      'null',
      '0',
      ' ',
      'x'.repeat(255),
      'y'.repeat(10_000),
    ]
    const body = `{"note":"\u0000\u2028 🧾 ${'z'.repeat(300_000)}"}`
    const named = names.map((name) =>
      sampleEntry({ scope: name, kind: name, subject: name, operationId: name, endpoint: name }),
    )
    const entries = [...named, sampleEntry({ body })]
    for (const entry of entries) await insert(store, entry)
    for (const entry of entries) {
      assertEqual(await store.get(entry.endpoint, entry.key), entry, 'get')
      assertEqual(await store.history(entry), [entry], 'history')
      assertEqual(await store.listDeliverable(entry, 10), { entries: [entry], unreadable: 0 }, 'listDeliverable')
    }
    assertSameItems(
      await store.countOpen(),
      entries.map(({ endpoint, scope, state }) => ({ endpoint, scope, state, count: 1 })),
      'countOpen',
    )
  },

  'no separator character makes two names equal': async ({ open }) => {
    const store = await open()
    const entries = ['|', ':', '/', ' ', ',', '"', '","', '\\', '\u00a0', '\uffff', '.'].flatMap((mark) => [
      sampleEntry({ scope: `a${mark}b`, kind: 'c', operationId: 'd', endpoint: `e${mark}f`, key: 'g' }),
      sampleEntry({ scope: 'a', kind: `b${mark}c`, operationId: 'd', endpoint: 'e', key: `f${mark}g` }),
      sampleEntry({ scope: 'a', kind: 'b', operationId: `c${mark}d`, endpoint: 'e', key: `f${mark}${mark}g` }),
      sampleEntry({
        scope: 'a',
        kind: 'b',
        subject: `c${mark}d`,
        operationId: `${mark}e`,
        endpoint: 'e',
        key: `${mark}g`,
      }),
    ])
    for (const entry of entries) await insert(store, entry)
    for (const entry of entries) {
      assertEqual(await store.history(entry), [entry], 'history')
      assertEqual(await store.get(entry.endpoint, entry.key), entry, 'get')
    }
  },

  'exactly one of fifty simultaneous inserts of an entry succeeds': async ({ open }) => {
    const stores = [await open(), await open()]
    const entry = sampleEntry()
    const results = await Promise.all(times(50, (index) => pick(stores, index).insert(entry, [])))
    assertEqual(results.filter(({ inserted }) => inserted).length, 1, 'number of winners')
    for (const result of results)
      if (!result.inserted) assertEqual(result.found, [entry], 'the entries that the others found')
    assertEqual(await collect((after) => pick(stores, 0).list({}, 100, after)), [entry], 'the stored entries')
  },

  'exactly one of ten simultaneous inserts of one name succeeds, whatever their keys and endpoints': async ({
    open,
  }) => {
    const stores = [await open(), await open()]
    for (let round = 0; round < 5; round++) {
      const entries = times(10, (index) =>
        sampleEntry({ operationId: `order-${round}`, key: `key ${round} ${index}`, endpoint: `place ${index % 3}` }),
      )
      const results = await Promise.all(entries.map((entry, index) => pick(stores, index).insert(entry, [])))
      assertEqual(results.filter(({ inserted }) => inserted).length, 1, 'number of winners')
      const winner = entries[results.findIndex(({ inserted }) => inserted)]
      for (const result of results)
        if (!result.inserted) assertEqual(result.found, [winner], 'the entries that the others found')
      assertEqual(
        await pick(stores, 0).history(sampleEntry({ operationId: `order-${round}` })),
        [winner],
        'the stored entries',
      )
    }
  },

  'fifty simultaneous inserts of different entries all succeed': async ({ open }) => {
    const stores = [await open(), await open()]
    const entries = times(50, (index) => sampleEntry({ operationId: `order-${index}` }))
    const results = await Promise.all(entries.map((entry, index) => pick(stores, index).insert(entry, [])))
    assertEqual(
      results,
      times(50, () => ({ inserted: true })),
      'results',
    )
    assertSameItems(await collect((after) => pick(stores, 0).list({}, 7, after)), entries, 'the stored entries')
  },

  'replace is a compare-and-set on the version': async ({ open }) => {
    const store = await open()
    const first = sampleEntry()
    assertEqual(await store.replace(sampleEntry({ version: 2 })), false, 'replace of an absent entry')
    assertEqual(await store.get(first.endpoint, first.key), undefined, 'the entry after a refused replace')
    await insert(store, first)
    const neighbour = sampleEntry({ operationId: 'order-2' })
    await insert(store, neighbour)
    for (const version of [1, 3, 0])
      assertEqual(await store.replace(sampleEntry({ version, state: 'sending' })), false, `version ${version} over 1`)
    assertEqual(await store.get(first.endpoint, first.key), first, 'the entry after refused replaces')
    assertEqual(await store.replace(sampleEntry({ version: 2, state: 'sending' })), true, 'version 2 over 1')
    assertEqual(await store.replace(sampleEntry({ version: 2, state: 'succeeded' })), false, 'version 2 over 2')
    assertEqual(
      await store.replace(sampleEntry({ version: 3, endpoint: 'https://other.example.com/' })),
      false,
      'the same key at another endpoint',
    )
    assertEqual(await store.get(first.endpoint, first.key), sampleEntry({ version: 2, state: 'sending' }), 'get')
    assertEqual(await store.get(neighbour.endpoint, neighbour.key), neighbour, 'its neighbour')
  },

  'exactly one of fifty simultaneous replaces succeeds': async ({ open }) => {
    const stores = [await open(), await open()]
    await insert(pick(stores, 0), sampleEntry())
    const wanted = times(50, (index) => sampleEntry({ version: 2, state: 'sending', body: `body ${index}` }))
    const results = await Promise.all(wanted.map((entry, index) => pick(stores, index).replace(entry)))
    assertEqual(results.filter(Boolean).length, 1, 'number of winners')
    assertEqual(
      await pick(stores, 1).get(sampleEntry().endpoint, sampleEntry().key),
      wanted[results.indexOf(true)],
      'the stored entries',
    )
  },

  'another store sees a change at once': async ({ open }) => {
    const first = await open()
    const other = await open()
    await insert(first, sampleEntry())
    assertEqual(await other.get(sampleEntry().endpoint, sampleEntry().key), sampleEntry(), 'an insert')
    assertEqual(await other.replace(sampleEntry({ version: 2, state: 'succeeded' })), true, 'replace by the other')
    assertEqual(await first.replace(sampleEntry({ version: 2, state: 'sending' })), false, 'replace by the one')
    assertEqual((await first.get(sampleEntry().endpoint, sampleEntry().key))?.state, 'succeeded', 'a replace')
    assertEqual(await first.knowsSinceMs('charge'), await other.knowsSinceMs('charge'), 'birth')
  },

  'callers share no object with the journal': async ({ open }) => {
    const store = await open()
    const entry = sampleEntry({ state: 'sending' })
    await insert(store, entry)
    mutate(entry)
    const pristine = sampleEntry({ state: 'sending' })
    const read = async (): Promise<unknown[]> => [
      await store.get(pristine.endpoint, pristine.key),
      ...(await store.getByKey(pristine.key)),
      ...(await store.history(pristine)),
      ...(await store.list({}, 10)).entries,
      ...(await store.listDeliverable(pristine, 10)).entries,
    ]
    assertEqual(
      await read(),
      times(5, () => pristine),
      'after the inserted object was changed',
    )
    for (const entry of await read()) mutate(entry as JournalEntry)
    assertEqual(
      await read(),
      times(5, () => pristine),
      'after the objects given out were changed',
    )
  },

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
    // Settles the whole first page, as a delivery run does, and two entries of later pages.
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

  'the journal knows all names since its creation, and that time never changes': async ({ place, open }) => {
    const before = Date.now()
    const store = await open()
    const sinceMs = await store.knowsSinceMs('charge')
    // One second of tolerance, because the wall clock may be set while the suite runs.
    assert(sinceMs >= before - 1000 && sinceMs <= Date.now() + 1000, `since ${sinceMs}, opened at ${before}`)
    assertEqual(await store.knowsSinceMs('no such kind'), sinceMs, 'of another kind')
    await insert(store, sampleEntry())
    assertEqual(await store.knowsSinceMs('charge'), sinceMs, 'after an insert')
    if (!place.keeps) return
    await store.close()
    await new Promise((resolve) => setTimeout(resolve, 5))
    assertEqual(await (await open()).knowsSinceMs('charge'), sinceMs, 'after reopening')
  },

  'listPrunable, if there is one, returns each due entry once, and no open entry': async ({ open }) => {
    const store = await open()
    if (!store.listPrunable) return
    const list = store.listPrunable.bind(store)
    const usage = { kind: 'usage', subject: 'exports' } as const
    const charges = Array.from({ length: 7 }, (_, index) =>
      sampleEntry({
        operationId: `order-${index}`,
        state: index % 2 === 0 ? 'succeeded' : 'rejected',
        // Some entries are settled in the same millisecond.
        namedAtMs: 1_760_000_000_000 + Math.floor(index / 3),
      }),
    )
    const meters = Array.from({ length: 5 }, (_, index) =>
      sampleEntry({ ...usage, operationId: `export-${index}`, state: 'succeeded', body: index < 2 ? '{}' : null }),
    )
    const late = sampleEntry({ operationId: 'late', state: 'succeeded', namedAtMs: 1_770_000_000_000 })
    const lean = sampleEntry({ operationId: 'lean', state: 'succeeded', body: null })
    const elsewhere = sampleEntry({ operationId: 'elsewhere', state: 'succeeded', scope: 'org_2/test' })
    for (const entry of [
      ...charges,
      ...meters,
      late,
      lean,
      elsewhere,
      sampleEntry({ operationId: 'open', state: 'unknown' }),
    ])
      await insert(store, entry)
    const sample = sampleEntry()
    const found = async (due: Parameters<typeof list>[1], limit: number): Promise<readonly JournalEntry[]> =>
      collect((after) => list(sample, due, limit, after))
    const atMs = 1_760_000_010_000
    for (const limit of [1, 3, 100]) {
      const none = { bodiesAtMs: 0, namesAtMs: {} }
      assertSameItems(await found(none, limit), [], `nothing due, ${limit} at a time`)
      const bodies = { bodiesAtMs: atMs, namesAtMs: {} }
      assertSameItems(await found(bodies, limit), [...charges, ...meters.slice(0, 2)], `bodies, ${limit} at a time`)
      const names = { bodiesAtMs: 0, namesAtMs: { usage: atMs } }
      assertSameItems(await found(names, limit), meters, `names of usage, ${limit} at a time`)
      const cutoffs = { bodiesAtMs: atMs, namesAtMs: { usage: atMs, charge: atMs } }
      assertSameItems(await found(cutoffs, limit), [...charges, ...meters, lean], `both, ${limit} at a time`)
    }
    // Entries that were pruned or removed are not due again.
    const [first, second] = charges
    if (!first || !second) throw new Error('There are seven.')
    assertEqual(await store.remove([first]), true, 'remove')
    const pruned = { ...second, version: second.version + 1, request: { ...second.request, body: null } }
    assertEqual(await store.replace(pruned), true, 'replace')
    const left = await found({ bodiesAtMs: atMs, namesAtMs: {} }, 100)
    assertSameItems(left, [...charges.slice(2), ...meters.slice(0, 2)], 'the remaining entries')
  },

  'remove deletes all given entries in these versions, or none': async ({ open }) => {
    const store = await open()
    const settled = { state: 'succeeded', version: 3 } as const
    const stored = [
      sampleEntry(settled),
      sampleEntry({ ...settled, revision: 2 }),
      sampleEntry({ ...settled, operationId: 'order-2' }),
    ]
    for (const [index, entry] of stored.entries())
      assertEqual(
        await store.insert(entry, stored.slice(0, index % 2).map(toSeen)),
        { inserted: true },
        `insert ${index}`,
      )
    const sinceMs = await store.knowsSinceMs('charge')
    const mismatches: Readonly<Record<string, JournalEntry>> = {
      'that is not there': sampleEntry({ ...settled, operationId: 'order-3' }),
      'in an older version': sampleEntry({ ...settled, operationId: 'order-2', version: 2 }),
      'in a newer version': sampleEntry({ ...settled, operationId: 'order-2', version: 4 }),
      'at another endpoint': sampleEntry({
        ...settled,
        operationId: 'order-2',
        endpoint: 'https://other.example.com/',
      }),
    }
    for (const [label, actualText] of Object.entries(mismatches)) {
      const late = { ...actualText, namedAtMs: 9_000_000_000_000 }
      assertEqual(await store.remove([...stored.slice(0, 2), late]), false, `remove with one ${label}, the last`)
      assertEqual(await store.remove([late, ...stored.slice(0, 2)]), false, `remove with one ${label}, the first`)
      assertEqual(await store.remove([late]), false, `remove of one ${label}`)
    }
    assertSameItems(await collect((after) => store.list({}, 10, after)), stored, 'the entries after refused removes')
    assertEqual(await store.knowsSinceMs('charge'), sinceMs, 'knowsSinceMs after refused removes')
    assertEqual(await store.remove([]), true, 'remove of nothing')
    assertEqual(await store.remove(stored.slice(0, 2)), true, 'remove of an operation')
    assertEqual(await store.remove(stored.slice(0, 2)), false, 'the same again')
    assertEqual(await collect((after) => store.list({}, 10, after)), stored.slice(2), 'the remaining entries')
  },

  'a removed entry is in no listing, and its name is free again': async ({ open }) => {
    const store = await open()
    const other = await open()
    const neighbour = sampleEntry({ kind: 'usage', subject: 'gigabytes', operationId: 'order-1' })
    await insert(store, neighbour)
    const { endpoint, scope } = neighbour
    // The engine removes only final entries, but a journal does not check that.
    for (const state of SAMPLE_STATES) {
      const entry = sampleEntry({ kind: 'usage', subject: 'api-calls', state })
      await insert(store, entry)
      assertEqual(await other.remove([entry]), true, `remove in state ${state}`)
      assertEqual(await store.get(entry.endpoint, entry.key), undefined, 'get')
      assertEqual(await store.getByKey(entry.key), [], 'getByKey')
      assertEqual(await store.history(entry), [neighbour], 'history')
      assertEqual((await store.list({}, 10)).entries, [neighbour], 'list')
      assertEqual(
        (await store.list({ states: [state] }, 10)).entries,
        state === 'pending' ? [neighbour] : [],
        'list of a state',
      )
      assertEqual(await store.listDeliverable(entry, 10), { entries: [neighbour], unreadable: 0 }, 'listDeliverable')
      assertEqual(await store.countOpen(), [{ endpoint, scope, state: 'pending', count: 1 }], 'countOpen')
      assertEqual(await store.replace({ ...entry, version: 2 }), false, 'replace')
    }
    const again = sampleEntry({ kind: 'usage', subject: 'api-calls', body: 'again' })
    await insert(other, again)
    assertEqual(await store.get(again.endpoint, again.key), again, 'get of the same name, inserted again')
    assertSameItems(await store.history(again), [neighbour, again], 'history of the same name, inserted again')
  },

  'the journal remembers the latest removed naming of each kind': async ({ place, open }) => {
    const store = await open()
    const bornAtMs = await store.knowsSinceMs('charge')
    const buildEntry = (kind: string, operationId: string, namedAtMs: number): JournalEntry =>
      sampleEntry({ kind, operationId, namedAtMs, state: 'succeeded' })
    // Use times after the journal's creation. Earlier times only occur with a wrong clock.
    const charges = [buildEntry('charge', 'a', bornAtMs + 5000), buildEntry('charge', 'b', bornAtMs + 9000.5)]
    const earlier = buildEntry('charge', 'c', bornAtMs + 7000)
    const credits = buildEntry('credits', 'a', bornAtMs + 6000)
    const ancient = buildEntry('usage', 'a', 1_000)
    const kept = buildEntry('charge', 'd', bornAtMs + 20_000)
    for (const entry of [...charges, earlier, credits, ancient, kept]) await insert(store, entry)
    assertEqual(await store.remove([...charges, credits]), true, 'remove of two kinds')
    assertEqual(await store.remove([earlier]), true, 'remove of an earlier one')
    assertEqual(await store.remove([ancient]), true, 'remove of one from before its birth')
    const read = async (from: JournalStore): Promise<readonly number[]> => [
      await from.knowsSinceMs('charge'),
      await from.knowsSinceMs('credits'),
      await from.knowsSinceMs('usage'),
      await from.knowsSinceMs('no such kind'),
    ]
    const wanted = [bornAtMs + 9000.5, bornAtMs + 6000, bornAtMs, bornAtMs]
    assertEqual(await read(store), wanted, 'since when it knows')
    assertEqual(await read(await open()), wanted, 'since when another knows')
    await insert(store, charges[0] as JournalEntry)
    assertEqual(await store.remove(charges.slice(0, 1)), true, 'remove of one that was inserted again')
    assertEqual(await read(store), wanted, 'since when it knows after that')
    assertEqual((await store.list({}, 10)).entries, [kept], 'the stored entries')
    if (!place.keeps) return
    await store.close()
    const again = await open()
    assertEqual(await read(again), wanted, 'since when it knows, opened again')
    assertEqual((await again.list({}, 10)).entries, [kept], 'the entries, opened again')
    assertEqual(await again.history(earlier), [], 'history, opened again')
  },

  'unusual kinds are remembered separately': async ({ open }) => {
    const store = await open()
    const bornAtMs = await store.knowsSinceMs('charge')
    const kinds = ['__proto__', 'constructor', ' ', 'meta', ':', 'é', 'e\u0301', `'";--`, 'Charge']
    const entries = kinds.map((kind, index) =>
      sampleEntry({ kind, state: 'canceled', namedAtMs: bornAtMs + 1000 + index }),
    )
    for (const entry of entries) await insert(store, entry)
    // Remove concurrently, as several clients would. Each removal must be recorded, even in a shared commit.
    const results = await Promise.all(entries.map((entry) => store.remove([entry])))
    assertEqual(
      results,
      entries.map(() => true),
      'results',
    )
    for (const { kind, namedAtMs } of entries) assertEqual(await store.knowsSinceMs(kind), namedAtMs, `of ${kind}`)
    assertEqual(await store.knowsSinceMs('charge'), bornAtMs, 'of a kind of which none was removed')
  },

  'simultaneous removes all count for their kind': async ({ open }) => {
    const stores = [await open(), await open()]
    const store = pick(stores, 0)
    const bornAtMs = await store.knowsSinceMs('charge')
    const entries = times(20, (index) =>
      // The latest is neither first nor last.
      sampleEntry({
        operationId: `order-${index}`,
        state: 'rejected',
        namedAtMs: bornAtMs + 1000 + ((index + 7) % 20),
      }),
    )
    for (const entry of entries) await insert(store, entry)
    const results = await Promise.all(entries.map((entry, index) => pick(stores, index).remove([entry])))
    assertEqual(
      results,
      entries.map(() => true),
      'results',
    )
    assertEqual(await store.knowsSinceMs('charge'), bornAtMs + 1019, 'since when it knows')
    assertEqual(await store.list({}, 100), { entries: [], unreadable: 0 }, 'the remaining entries')
  },

  'exactly one of several simultaneous replaces and removes succeeds': async ({ open }) => {
    const stores = [await open(), await open()]
    for (let round = 0; round < 10; round++) {
      const entry = sampleEntry({ operationId: `order-${round}`, state: 'rejected' })
      const neighbour = sampleEntry({ operationId: `neighbour-${round}`, state: 'rejected' })
      await insert(pick(stores, 0), entry)
      await insert(pick(stores, 0), neighbour)
      const next = { ...entry, version: 2 }
      // Both orders, in both stores.
      const calls = times(8, (index) => {
        const store = pick(stores, index + round)
        return (index + (round % 3)) % 3 === 0 ? store.replace(next) : store.remove([neighbour, entry])
      })
      const results = await Promise.all(calls)
      assertEqual(results.filter(Boolean).length, 1, 'number of winners')
      const isRemoved = (results.indexOf(true) + (round % 3)) % 3 !== 0
      assertEqual(
        await pick(stores, 1).get(entry.endpoint, entry.key),
        isRemoved ? undefined : next,
        'the stored entries',
      )
      const left = await pick(stores, 1).get(neighbour.endpoint, neighbour.key)
      assertEqual(left, isRemoved ? undefined : neighbour, 'its neighbour')
    }
  },

  'an insert during the removal of the entry that it saw succeeds or finds nothing': async ({ open }) => {
    const stores = [await open(), await open()]
    for (let round = 0; round < 10; round++) {
      const entry = sampleEntry({ operationId: `order-${round}`, state: 'rejected' })
      const next = sampleEntry({ operationId: `order-${round}`, revision: 2 })
      await insert(pick(stores, 0), entry)
      const insertion = pick(stores, round).insert(next, [toSeen(entry)])
      const removal = pick(stores, round + 1).remove([entry])
      const result = await insertion
      assertEqual(await removal, true, 'remove')
      assertEqual(result.inserted ? [] : result.found, [], 'the entries that a refused insert found')
      assertEqual(await pick(stores, 0).history(entry), result.inserted ? [next] : [], 'the stored entries')
    }
  },

  'entries survive closing and opening, if the journal is durable': async ({ place, open }) => {
    const store = await open()
    assertEqual(store.durable, place.keeps, 'durable')
    const entries = await fill(store, 5, {})
    const settled = sampleEntry({ ...entries[0], version: 2, state: 'succeeded' })
    assertEqual(await store.replace(settled), true, 'replace')
    const page = await store.list({}, 2)
    if (!place.keeps) return
    await store.close()
    const again = await open()
    assertSameItems(
      await collect((after) => again.list({}, 2, after)),
      [settled, ...entries.slice(1)],
      'the stored entries',
    )
    assertEqual((await again.listDeliverable(settled, 10)).entries, entries.slice(1), 'deliverable')
    assertEqual((await again.list({}, 10, page.next)).entries, entries.slice(2), 'where the listing goes on')
  },

  'after close every call is refused with fault closed': async ({ open }) => {
    const store = await open()
    await insert(store, sampleEntry())
    const lastCall = store.replace(sampleEntry({ version: 2, state: 'succeeded' }))
    const closing = store.close()
    assertEqual(await lastCall, true, 'a call that was open when it was closed')
    await closing
    await store.close()
    const entry = sampleEntry({ operationId: 'order-2' })
    const calls: Readonly<Record<string, () => Promise<unknown>>> = {
      insert: () => store.insert(entry, []),
      replace: () => store.replace(entry),
      get: () => store.get(entry.endpoint, entry.key),
      getByKey: () => store.getByKey(entry.key),
      history: () => store.history(entry),
      listDeliverable: () => store.listDeliverable(entry, 1),
      countOpen: () => store.countOpen(),
      list: () => store.list({}, 1),
      remove: () => store.remove([sampleEntry({ version: 2, state: 'succeeded' })]),
      knowsSinceMs: () => store.knowsSinceMs('charge'),
    }
    for (const [name, call] of Object.entries(calls)) await assertFault(call, 'closed', name)
  },

  'a store closed before its first use has no effect and is closed': async ({ open }) => {
    const store = await open()
    await store.close()
    await assertFault(() => store.knowsSinceMs('charge'), 'closed', 'knowsSinceMs')
  },

  'closing one store leaves the others open': async ({ place, open }) => {
    if (!place.keeps) return
    const first = await open()
    const other = await open()
    await insert(first, sampleEntry())
    await first.close()
    assertEqual(await other.get(sampleEntry().endpoint, sampleEntry().key), sampleEntry(), 'get')
    assertEqual(await other.replace(sampleEntry({ version: 2 })), true, 'replace')
  },

  'all stores of a process have the same owner, and it is not gone': async ({ open }) => {
    const first = await open()
    const other = await open()
    assert(typeof first.owner === 'string' && first.owner !== '', 'owner is a text')
    assertEqual(other.owner, first.owner, 'owner of the other')
    assertEqual(await first.isGone(first.owner), false, 'whether it is gone itself')
    for (const stranger of ['', 'somebody', '1', 'x'.repeat(1000)])
      assertEqual(await first.isGone(stranger), false, 'whether a stranger is gone')
  },

  'unreadable rows are counted, block only their own name, and stay unchanged': async ({ place, open }) => {
    if (place.editText === undefined) return
    const store = await open()
    const readable = sampleEntry({ operationId: 'order-2' })
    const newer = sampleEntry({ namedAtMs: 1_760_000_000_001 })
    const torn = sampleEntry({ operationId: 'order-3', namedAtMs: 1_760_000_000_002 })
    for (const entry of [readable, newer, torn]) await insert(store, entry)
    await place.editText(newer, () => '[999,{"of":"later"}]')
    await place.editText(torn, (text) => text.slice(0, text.length / 2))
    const read = async (): Promise<void> => {
      assertEqual(await store.list({}, 10), { entries: [readable], unreadable: 2 }, 'list')
      assertEqual(await store.listDeliverable(readable, 10), { entries: [readable], unreadable: 2 }, 'listDeliverable')
      const counted = await countUnreadable((after) => store.list({}, 1, after))
      assertEqual(counted, 2, 'list in pages of one')
      await assertFault(() => store.get(newer.endpoint, newer.key), 'newer-format', 'get of a newer one')
      await assertFault(() => store.get(torn.endpoint, torn.key), 'damaged', 'get of a torn one')
      await assertFault(() => store.history(newer), 'newer-format', 'history of a newer one')
      await assertFault(() => store.getByKey(newer.key), 'newer-format', 'getByKey of a newer one')
    }
    await read()
    await assertFault(() => store.insert(newer, []), 'newer-format', 'insert over a newer one')
    await assertFault(
      () => store.insert(sampleEntry({ revision: 2 }), []),
      'newer-format',
      'next revision of a newer one',
    )
    await assertFault(() => store.insert(torn, []), 'damaged', 'insert over a torn one')
    await insert(store, sampleEntry({ operationId: 'order-4', state: 'succeeded', scope: 'org_2/test' }))
    assertEqual((await store.listDeliverable(readable, 10)).unreadable, 2, 'unreadable afterwards')
    await assertFault(() => store.get(newer.endpoint, newer.key), 'newer-format', 'the newer one afterwards')
  },

  'a row whose text differs from its columns or is incomplete counts as damaged, not as absent': async ({
    place,
    open,
  }) => {
    if (place.editText === undefined) return
    const store = await open()
    const attempt = { number: 1, beganAtMs: 1 }
    const parts: readonly (readonly [what: string, of: (entry: JournalEntry) => unknown, other: unknown])[] = [
      ['key', ({ key }) => key, 'another key'],
      ['endpoint', ({ endpoint }) => endpoint, 'https://other.example.com/'],
      ['scope', ({ scope }) => scope, 'org_2/test'],
      ['kind', ({ kind }) => kind, 'credits'],
      ['operationId', ({ operationId }) => operationId, 'another order'],
      ['state', ({ state }) => state, 'unknown'],
      ['attempt', () => attempt, null],
    ]
    for (const [index, [label, pickPart, other]] of parts.entries()) {
      const entry = { ...sampleEntry({ operationId: `order-${index}` }), attempts: [attempt] }
      await insert(store, entry)
      const part = JSON.stringify(pickPart(entry))
      await place.editText(entry, (text) => {
        assert(text.includes(part), `the text has the ${label}`)
        return text.replace(part, JSON.stringify(other))
      })
      await assertFault(() => store.get(entry.endpoint, entry.key), 'damaged', `get, another ${label}`, entry.key)
      await assertFault(() => store.getByKey(entry.key), 'damaged', `getByKey, another ${label}`, entry.key)
      await assertFault(() => store.history(entry), 'damaged', `history, another ${label}`, entry.key)
      await assertFault(() => store.insert(entry, []), 'damaged', `insert, another ${label}`, entry.key)
      const next = sampleEntry({ operationId: entry.operationId, revision: 2 })
      await assertFault(
        () => store.insert(next, []),
        'damaged',
        `insert of the next revision, another ${label}`,
        entry.key,
      )
    }
    const unreadable = { entries: [], unreadable: parts.length }
    assertEqual(await store.list({}, 100), unreadable, 'list')
    assertEqual(await store.listDeliverable(sampleEntry(), 100), unreadable, 'listDeliverable')
  },

  'an entry from get can be replaced by its next version': async ({ place, open }) => {
    if (place.editText === undefined) return
    const store = await open()
    const entry = sampleEntry({ version: 41 })
    await insert(store, entry)
    await place.editText(entry, (text) => text.replace('41', '42'))
    // A journal that stores the version only inside the serialized entry cannot have a version mismatch.
    const loaded = await store.get(entry.endpoint, entry.key).catch(() => undefined)
    if (loaded)
      assertEqual(await store.replace({ ...loaded, version: loaded.version + 1 }), true, 'replace of what was given')
    else await assertFault(() => store.get(entry.endpoint, entry.key), 'damaged', 'get', entry.key)
  },
}

async function insert(store: JournalStore, entry: JournalEntry): Promise<void> {
  assertEqual(await store.insert(entry, []), { inserted: true }, `insert of ${entry.operationId}`)
}

/** Entries that have changed over time: pruned, looked up, contradicted. */
function buildChangedEntries(): readonly JournalEntry[] {
  const [pruned, found, contradicted] = ['pruned', 'found', 'contradicted'].map((operationId) =>
    sampleEntry({ operationId, state: 'succeeded' }),
  ) as [JournalEntry, JournalEntry, JournalEntry]
  const rejection = { kind: 'not-applied', status: 0, behindKey: true } as const
  return [
    { ...pruned, request: { ...pruned.request, body: null, headers: {} }, expected: {} },
    {
      ...found,
      acceptUntilAtMs: 1_760_100_000_000,
      misses: 2,
      evidence: [
        { atMs: 1.5, source: 'look-up', found: 'nothing', by: null, why: null, receiptId: null },
        { atMs: 2, source: 'decision', found: 'applied', by: 'Ann', why: 'on the statement', receiptId: 'ch_1' },
      ],
    },
    { ...contradicted, contradiction: { atMs: 3, attempt: null, word: 'refused', receipt: null, rejection } },
  ]
}

/** Inserts entries `order-0`, `order-1` and so on, with increasing `namedAtMs`. */
async function fill(store: JournalStore, count: number, sample: Sample): Promise<JournalEntry[]> {
  const entries = times(count, (index) =>
    sampleEntry({ ...sample, operationId: `order-${index}`, namedAtMs: 1_760_000_000_000 + index }),
  )
  for (const entry of entries) await insert(store, entry)
  return entries
}

async function collect(page: (after: string | undefined) => Promise<Page>, limit = Infinity): Promise<JournalEntry[]> {
  const entries: JournalEntry[] = []
  await walk(page, (result) => {
    assert(result.entries.length <= limit, `a page of ${result.entries.length} entries, the limit is ${limit}`)
    assertEqual(result.unreadable, 0, 'unreadable')
    entries.push(...result.entries)
  })
  return entries
}

async function countUnreadable(page: (after: string | undefined) => Promise<Page>): Promise<number> {
  let count = 0
  await walk(page, (result) => {
    count += result.unreadable
  })
  return count
}

async function walk(page: (after: string | undefined) => Promise<Page>, visit: (page: Page) => void): Promise<void> {
  let after: string | undefined
  for (let turn = 0; turn < 1000; turn++) {
    const result = await page(after)
    visit(result)
    if (result.next === undefined) return
    after = result.next
  }
  throw new Error('The pages have no end.')
}

function matchesFilter(entry: JournalEntry, filter: ListFilter): boolean {
  const isField = (name: 'endpoint' | 'scope' | 'kind' | 'operationId'): boolean =>
    filter[name] === undefined || filter[name] === entry[name]
  return (
    isField('endpoint') &&
    isField('scope') &&
    isField('kind') &&
    isField('operationId') &&
    (filter.states?.includes(entry.state) ?? true)
  )
}

function toSeen({ endpoint, key, version }: JournalEntry): Seen {
  return { endpoint, key, version }
}

/** Mutates an entry, including nested fields, as a careless caller might. */
function mutate(entry: JournalEntry): void {
  const open = entry as unknown as {
    version: number
    request: { body: string }
    attempts: unknown[]
    fingerprint: Record<string, string>
  }
  open.version = 99
  open.request.body = 'spoiled'
  open.attempts.push('spoiled')
  open.fingerprint['spoiled'] = 'yes'
}

function times<T>(count: number, make: (index: number) => T): T[] {
  return Array.from({ length: count }, (_, index) => make(index))
}

function pick<T>(list: readonly T[], index: number): T {
  return list[index % list.length] as T
}

function assert(holds: boolean, label: string): void {
  if (!holds) throw new Error(label)
}

function assertEqual(actual: unknown, expected: unknown, label: string): void {
  const [actualText, other] = [serialize(actual), serialize(expected)]
  assert(actualText === other, `${label}:\n  is        ${truncate(actualText)}\n  should be ${truncate(other)}`)
}

/** Compares ignoring order, for results whose order the contract does not guarantee. */
function assertSameItems(actual: readonly unknown[], expected: readonly unknown[], label: string): void {
  assertEqual(actual.map(serialize).toSorted(), expected.map(serialize).toSorted(), label)
}

function truncate(text: string): string {
  return text.length > 2000 ? `${text.slice(0, 2000)} …` : text
}

/** Serializes a value independently of property order. A missing property equals an `undefined` one. */
function serialize(value: unknown): string {
  return (
    JSON.stringify(value, (_, part: unknown) =>
      typeof part === 'object' && part !== null && !Array.isArray(part)
        ? Object.fromEntries(Object.entries(part).toSorted(([a], [b]) => (a < b ? -1 : 1)))
        : part,
    ) ?? 'undefined'
  )
}

/** @param named a string that the error message must contain */
async function assertFault(call: () => Promise<unknown>, fault: string, label: string, named = ''): Promise<void> {
  let result: unknown
  try {
    result = await call()
  } catch (error) {
    const { code, fault: actualFault } = error as { code?: unknown; fault?: unknown }
    assert(
      code === 'ERR_JOURNAL_UNAVAILABLE' && actualFault === fault,
      `${label}: refused with ${String(actualFault)} (${String(error)}), should be ${fault}`,
    )
    assert(String(error).includes(named), `${label}: ${String(error)} does not name ${named}`)
    return
  }
  throw new Error(`${label}: gave ${truncate(serialize(result))}, should have been refused with fault ${fault}`)
}
