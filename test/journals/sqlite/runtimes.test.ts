/** Runs the store suite on the SQLite journal in Deno and Bun, if they are installed. */
// @module-tag long
import { expect, test } from 'vitest'
import { isInstalled, runIn } from '../../support/runtimes.ts'

for (const name of ['deno', 'bun'] as const) {
  test.runIf(isInstalled(name))(
    `the SQLite journal passes the store suite in ${name}`,
    { timeout: 120_000, tags: 'long' },
    async () => {
      const result = await runIn(name, 'test/journals/programs/suite.ts')

      expect(result).toEqual({ passed: expect.toSatisfy((count: number) => count > 0), failed: [] })
    },
  )
}
