/** Thousands of usage events, a SQLite journal, and a real HTTP server that accepts connections but never responds. */
// @module-tag full
import { mkdtempSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi } from 'billonce/testing'
import { expect, test } from 'vitest'
import { removeTree } from '../support/files.ts'
import { shareOf } from '../support/length.ts'

const OPERATIONS = shareOf(20_000)

setFlagsFromString('--expose-gc')
const collectGarbage = runInNewContext('gc') as () => void

function heapMegabytes(): number {
  collectGarbage()
  return process.memoryUsage().heapUsed / 2 ** 20
}

test('bounds sockets and memory while the server hangs, and delivers all events once it recovers', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-silent-'))
  const fakeApi = createFakeApi()
  let isSilent = true
  let sockets = 0
  let mostSockets = 0
  const server = createServer((request, response) => {
    const chunks: Buffer[] = []
    request.on('data', (chunk: Buffer) => chunks.push(chunk))
    request.on('end', () => {
      if (isSilent) return
      const { method = 'POST', url = '/', headers } = request
      const body = Buffer.concat(chunks)
      void fakeApi
        .fetch(`http://localhost${url}`, { method, body, headers: headers as Record<string, string> })
        .then(async (reply) => {
          response.writeHead(reply.status, Object.fromEntries(reply.headers)).end(await reply.text())
        })
    })
  })
  server.on('connection', (socket) => {
    sockets += 1
    mostSockets = Math.max(mostSockets, sockets)
    socket.on('close', () => (sockets -= 1))
  })

  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  const journal = sqliteJournal({ path: join(folder, 'journal.sqlite') })
  const billing = createBillingClient({
    baseUrl: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    scope: 'org_42/test',
    credentials: {},
    journal,
    concurrency: 32,
    retry: { attemptTimeoutMs: 1000, baseDelayMs: 5 },
  })
  try {
    const stop = billing.start()
    let before = 0
    for (let number = 0; number < OPERATIONS; number += 500) {
      await Promise.all(
        Array.from({ length: 500 }, async (_, index) =>
          billing.recordUsage(
            { meter: 'exports', quantity: 1 },
            { operationId: `job-${number + index}`, background: true },
          ),
        ),
      )
      // Measure after a warm-up, because the first calls load and compile code.
      if (number === 500) before = heapMegabytes()
    }
    const grownMegabytes = heapMegabytes() - before
    // An entry is about 1.5 kB in memory.
    expect(grownMegabytes).toBeLessThan(2 + OPERATIONS * 0.0003)
    expect(mostSockets).toBeLessThanOrEqual(32)
    isSilent = false
    // On a busy machine responses can miss the timeout, and background delivery backs off. `resume()` skips that
    // backoff.
    stop()
    while (fakeApi.ledger.effects.length < OPERATIONS) await billing.resume()
    expect(fakeApi.ledger.effects).toHaveLength(OPERATIONS)
    // A socket that timed out may still be closing while the next one opens.
    expect(mostSockets).toBeLessThanOrEqual(64)
  } finally {
    await billing.close({ withinMs: 2000 })
    await journal.close()
    server.closeAllConnections()
    server.close()
    removeTree(folder)
  }
}, 600_000)
