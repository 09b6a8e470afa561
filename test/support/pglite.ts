/** PGlite takes seconds to start, so the test files of one worker process share a database. */
import { PGlite } from '@electric-sql/pglite'

// On the global object, because a file with `@fresh-modules` reloads this module.
const holder = globalThis as { _pglite?: PGlite }

/** Returns the worker's PGlite, without the schemas and settings of earlier files. Do not close it. */
export async function getEmptyPglite(): Promise<PGlite> {
  const shared = (holder._pglite ??= new PGlite())
  const { rows } = await shared.query<{ name: string }>(
    "SELECT quote_ident(nspname) AS name FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema)'",
  )
  await shared.exec(`DROP SCHEMA ${rows.map(({ name }) => name).join()} CASCADE; CREATE SCHEMA public; RESET ALL`)
  return shared
}
