/** Under zone.js, Angular is stable only while its zone has no pending timer. */
// @module-tag long
import { execFileSync } from 'node:child_process'
import { build } from 'esbuild'
import { expect, test } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'

const PROGRAM = `
  import 'zone.js/node'
  import { createBillingClient, memoryJournal } from 'billonce'

  const states = []
  // NgZone derives isStable from the same hook.
  const onHasTask = (_delegate, _current, _target, { macroTask }) => states.push(macroTask)
  const billing = createBillingClient({ baseUrl: 'https://billing.test', scope: 'shop', journal: memoryJournal() })
  Zone.root.fork({ name: 'app', onHasTask }).run(() => billing.start())
  setTimeout(() => {
    console.log(JSON.stringify({ hadTimer: states.includes(true), hasTimer: states.at(-1) }))
    billing.close()
  }, 3000)`

test('an idle start() leaves no pending timer in zone.js', { tags: 'long' }, async () => {
  const { outputFiles } = await build({
    stdin: { contents: PROGRAM, resolveDir: repositoryRoot },
    bundle: true,
    write: false,
    platform: 'node',
    conditions: ['billonce-source', 'browser'],
    // As in Angular's build: zone.js cannot follow a native `await`.
    supported: { 'async-await': false, 'async-generator': false, 'for-await': false },
    logLevel: 'error',
  })
  const printed = execFileSync(process.execPath, ['-'], { input: outputFiles[0]?.text, encoding: 'utf8' })

  expect(JSON.parse(printed)).toEqual({ hadTimer: true, hasTimer: false })
})
