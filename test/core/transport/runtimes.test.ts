// @module-tag full
/** Requests on Deno and Bun, if installed: what they send, and the outcome when the server is down. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createFakeApi } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { expect, test } from 'vitest'
import { removeTree } from '../../support/files.ts'
import { isInstalled, runIn } from '../../support/runtimes.ts'

const PROGRAM = 'test/core/transport/programs/charge.ts'

for (const [name, whenDown] of [
  ['bun', { status: 'deferred', reason: 'not-sent' }],
  // Its error reports a refused connection even if the server read the request on an earlier connection.
  ['deno', { status: 'unknown', delivery: 'continues' }],
] as const) {
  test.runIf(isInstalled(name))(
    `${name} sends Content-Length, and reports "not sent" only where its errors prove it`,
    async () => {
      const fakeApi = createFakeApi()
      const server = await startServer(fakeApi)

      try {
        expect(await runIn(name, PROGRAM, server.url)).toMatchObject({ status: 'succeeded' })
      } finally {
        await server.close()
      }
      const [request] = fakeApi.ledger.requests
      expect(request?.headers['content-length']).toBe(String(Buffer.byteLength(request?.body ?? '')))
      expect(request?.headers).not.toHaveProperty('transfer-encoding')
      expect(await runIn(name, PROGRAM, server.url)).toMatchObject(whenDown)
    },
  )

  test.runIf(isInstalled(name))(`${name} charges while a test fakes setImmediate`, async ({ onTestFinished }) => {
    const folder = mkdtempSync(join(tmpdir(), 'billonce-'))
    onTestFinished(() => removeTree(folder))
    const fakeApi = createFakeApi()
    await using server = await startServer(fakeApi)
    const program = 'test/core/transport/programs/faked-immediate.ts'
    expect(await runIn(name, program, server.url, join(folder, 'journal.sqlite'))).toEqual(['succeeded', 'succeeded'])
    expect(fakeApi.ledger.effects).toHaveLength(2)
  })
}
