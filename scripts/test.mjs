// `npm test`: runs the Node tests that need only the packages of a plain `npm install`. Arguments go to vitest.
import { spawnSync } from 'node:child_process'
import { existsSync } from 'node:fs'
import './check-node.mjs'
import { runNodeOrExit } from './run-node.mjs'

const VITEST = 'node_modules/vitest/vitest.mjs'

if (!existsSync(VITEST)) runNodeOrExit('scripts/install.mjs', 'root')

process.exitCode = await runTests(process.argv.slice(2))

async function runTests(args) {
  // A static import would throw before check-node.mjs runs, on an old Node that has no `globSync`.
  const { findTestsThatNeedTools } = await import('./needs-tools.mjs')
  const leftOut = findTestsThatNeedTools()
  const selection = [
    '--project=node',
    '--tags-filter=!long',
    '--tags-filter=!full',
    ...leftOut.map((file) => `--exclude=${file}`),
  ]

  // Many tests spawn Node on the sources. The compile cache halves each startup.
  const env = { NODE_COMPILE_CACHE: `${process.cwd()}/.cache/node`, ...process.env }
  const { status } = spawnSync(process.execPath, [VITEST, 'run', ...selection, ...args], { env, stdio: 'inherit' })

  console.log(
    `Left out: the browser tests, and ${leftOut.length} test files that need the SDKs and tools of tools/package.json.\n` +
      '`./dev test` installs and runs those. `./dev test --full` adds the slow tests, and `./dev check` those of packaging.',
  )
  return status ?? 1
}
