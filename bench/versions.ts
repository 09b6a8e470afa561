/** Loads the current sources or the previous release, for benchmarks that compare the two. */
import type * as core from 'billonce'
import type * as admin from 'billonce/admin'
import type * as meters from 'billonce/meter'
import type * as postgres from 'billonce/postgres'
import type * as mongodb from 'billonce/stores/mongodb'
import type * as tenants from 'billonce/tenants'
import type * as usage from 'billonce/usage'
import type * as batch from 'billonce/batch'
import { loadBundled } from '../test/support/load-bundled.ts'
import { hasReleases, loadRelease, PREVIOUS_RELEASE } from '../test/support/releases.ts'
import type { Release } from '../test/support/releases.ts'

export type Version = Release | 'current'
export type Library = typeof core &
  typeof admin &
  typeof meters &
  typeof postgres &
  typeof mongodb &
  typeof tenants &
  typeof usage &
  typeof batch

export const VERSIONS: readonly Version[] = hasReleases() ? ['current', PREVIOUS_RELEASE] : ['current']

const MODULES = [
  'billonce',
  'billonce/admin',
  'billonce/batch',
  'billonce/meter',
  'billonce/postgres',
  'billonce/stores/mongodb',
  'billonce/tenants',
  'billonce/usage',
]

export function loadVersion(version: Version): Promise<Library> {
  return version === 'current' ? loadBundled(...MODULES) : loadRelease(version, ...MODULES)
}
