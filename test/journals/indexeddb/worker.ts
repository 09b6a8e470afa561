/** A worker that stores one entry under its own lease, posts its owner ID, and waits to be terminated. */
import { indexedDbJournal } from 'billonce/stores/indexeddb'
import { sampleEntry } from '../../../src/testing/store-suite.ts'

const journal = indexedDbJournal({ name: new URLSearchParams(location.search).get('name') ?? '' })
const { owner } = journal
const entry = { ...sampleEntry(), claim: { owner: `${owner}#1`, untilMs: Date.now() + 60_000 } }
postMessage({ owner, inserted: (await journal.insert(entry, [])).inserted })
