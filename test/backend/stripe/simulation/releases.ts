/** Loads `stripePayments` of released versions from the git history, to store entries, or to run beside the current one. */
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import type { StripePayments, StripePaymentsOptions } from 'billonce/stripe'
import * as currentCodec from '../../../../src/core/journal/codec.ts'
import { repositoryRoot } from '../../../support/bundle.ts'
import { loadBundled } from '../../../support/load-bundled.ts'

type CreatePayments = (options: StripePaymentsOptions) => StripePayments

const RELEASES = {
  a7c8308: { stripe: 'src/stripe.ts', codec: 'src/stores/codec.ts' },
  '532e8e5': { stripe: 'src/backend/stripe/stripe.ts', codec: 'src/core/journal/codec.ts' },
  e76b15c: { stripe: 'src/backend/stripe/stripe.ts', codec: 'src/core/journal/codec.ts' },
  '255db320': { stripe: 'src/backend/stripe/stripe.ts', codec: 'src/core/journal/codec.ts' },
  '5e981c05': { stripe: 'src/backend/stripe/stripe.ts', codec: 'src/core/journal/codec.ts' },
}
/** The only release that has to run beside the current version. */
export const PREVIOUS_RELEASE = '5e981c05'
export type Release = keyof typeof RELEASES
type Codec = Pick<typeof currentCodec, 'decodeEntry' | 'encodeEntry'>

/** The methods that a7c8308 lacks. They do nothing, as in a shop that cannot call them. */
const MISSING = {
  refund: async () => await Promise.resolve({ status: 'checking' } as const),
  resume: async () => {},
}

/** A shallow clone or a source archive does not have the commits. */
export function hasReleases(): boolean {
  return Object.keys(RELEASES).every(
    (commit) => spawnSync('git', ['cat-file', '-e', `${commit}^{commit}`], { cwd: repositoryRoot }).status === 0,
  )
}

/** @param parent a folder inside the repository, so that the release finds its dependencies */
export async function loadRelease(commit: Release, parent: string): Promise<CreatePayments> {
  const folder = join(parent, commit)
  mkdirSync(folder)
  const input = execFileSync('git', ['archive', commit, 'package.json', 'src'], {
    cwd: repositoryRoot,
    maxBuffer: 2 ** 26,
  })
  execFileSync('tar', ['-x', '-C', folder], { input })
  const release = await loadBundled<Codec & { stripePayments: CreatePayments }>(
    ...Object.values(RELEASES[commit]).map((path) => join(folder, path)),
  )
  return ({ journal, ...options }) => ({
    ...MISSING,
    ...release.stripePayments({ ...options, journal: journal && withCodec(journal, release) }),
  })
}

/** The journal as a release reads and writes it: fields that its codec does not know are dropped. */
function withCodec(journal: JournalStore, codec: Codec): JournalStore {
  const read = (entry: JournalEntry): JournalEntry => codec.decodeEntry(currentCodec.encodeEntry(entry))
  const write = (entry: JournalEntry): JournalEntry => currentCodec.decodeEntry(codec.encodeEntry(entry))
  return {
    ...journal,
    insert: async (entry, seen) => await journal.insert(write(entry), seen),
    replace: async (entry) => await journal.replace(write(entry)),
    get: async (...args) => await journal.get(...args).then((entry) => entry && read(entry)),
    history: async (name) => (await journal.history(name)).map(read),
    list: async (...args) => await journal.list(...args).then((page) => ({ ...page, entries: page.entries.map(read) })),
  }
}
