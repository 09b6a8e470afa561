/** Counts the 429s that a backlog draws at one rate limit, if it belongs to one scope or to 100. */
import assert from 'node:assert/strict'
import { mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { memoryJournal } from 'billonce'
import { createTenants } from 'billonce/tenants'
import type { TenantsOptions } from 'billonce/tenants'
import { run } from '../src/cli/program.ts'
import { removeTree } from '../test/support/files.ts'
import { progress, report } from './report.ts'
import { sized } from './size.ts'

const EVENTS = sized(1000, 200)
const LIMIT = 100
const WINDOW_MS = sized(10_000, 1000)
const RESPONSE_MS = 100

const folder = mkdtempSync(join(tmpdir(), 'billonce-shared-limit-'))

async function resumeInCode(options: TenantsOptions): Promise<void> {
  const tenants = createTenants(options)
  await tenants.resume()
  await tenants.close()
}

async function resumeByCommand(options: TenantsOptions): Promise<void> {
  const name = `options_${crypto.randomUUID().replaceAll('-', '')}`
  const path = join(folder, `${name}.mjs`)
  Object.assign(globalThis, { [name]: options })
  writeFileSync(path, `export default globalThis.${name}`)

  assert.equal(await run(['node', 'billonce', 'resume', '--config', path, '--json']), 0)
}

/** @param rejectionMs how long a 429 takes */
async function measure(resume: typeof resumeInCode, scopes: number, rejectionMs: number) {
  const billed = new Set<string | null>()
  let window = { endsAtMs: 0, left: 0 }
  let rejections = 0

  const options: TenantsOptions = {
    baseUrl: 'https://billing.test/',
    journal: memoryJournal(),
    credentials: ({ scope }) => ({ scope, headers: {} }),
    async fetch(_, init) {
      if (performance.now() >= window.endsAtMs) window = { endsAtMs: performance.now() + WINDOW_MS, left: LIMIT }
      window.left -= 1
      if (window.left < 0) {
        rejections += 1
        return await sleep(rejectionMs, new Response(null, { status: 429 }))
      }

      billed.add(new Headers(init?.headers).get('idempotency-key'))
      return await sleep(RESPONSE_MS, Response.json({ id: `use_${billed.size}` }))
    },
  }

  const signedOut = createTenants({ ...options, credentials: () => Promise.reject(new Error('Signed out.')) })
  for (let event = 0; event < EVENTS; event += 1) {
    const usage = { meter: 'pages', quantity: 1, customer: `cus_${event}` }
    await signedOut.client(`org_${event % scopes}`).recordUsage(usage, { operationId: `job-${event}` })
  }
  await signedOut.close()

  await resume(options)
  assert.equal(billed.size, EVENTS)
  return rejections
}

const SENDERS = [
  ['one scope', resumeInCode, 1],
  ['100 scopes, billonce resume', resumeByCommand, 100],
  ['100 scopes, tenants.resume()', resumeInCode, 100],
] as const

// The command prints its summary.
const write = process.stdout.write.bind(process.stdout)
process.stdout.write = () => true
progress('sending')

// The senders mostly wait for their limits, so they run at once.
const rows = await Promise.all(
  SENDERS.map(async ([name, resume, scopes]) => {
    const counts = await Promise.all([2, RESPONSE_MS].map((rejectionMs) => measure(resume, scopes, rejectionMs)))
    return [name, ...counts]
  }),
).finally(() => {
  process.stdout.write = write
  removeTree(folder)
})

progress()
const title = `429s for ${EVENTS} events, at ${LIMIT} requests in ${WINDOW_MS / 1000} s`
report({
  name: 'shared-limit',
  tables: [{ title, head: ['', 'a 429 takes 2 ms', `${RESPONSE_MS} ms`], rows }],
})
