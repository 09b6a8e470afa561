/** The SQLite journal in Deno and Bun, where they are installed: both run the suite that every journal passes. */
import { expect, test } from 'vitest'
import { isInstalled, runIn } from '../../support/runtimes.ts'

for (const name of ['deno', 'bun'] as const) {
  test.runIf(isInstalled(name))(`${name} passes the suite of journals`, { timeout: 120_000 }, async () => {
    expect(await runIn(name, 'test/core/journal/programs/suite.ts')).toEqual({ passed: expect.any(Number), failed: [] })
  })
}
