/** Copies each example out of the repository, and runs it on the packed package. Its run.ts counts the money. */
// @module-tag full
import { spawnSync } from 'node:child_process'
import { symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, test } from 'vitest'
import { temporaryFolder } from '../../cli/cli.ts'
import { repositoryRoot } from '../../support/bundle.ts'
import { copyTree } from '../../support/files.ts'
import { installPackage } from '../../support/installed-package.ts'
import { nodeArguments } from '../../support/node-program.ts'

const project = temporaryFolder()
const copy = (name: string) => copyTree(join(repositoryRoot, 'examples', name), project.file(name))

beforeAll(() => {
  writeFileSync(project.file('package.json'), '{ "type": "module" }')
  installPackage(project.path)
  for (const path of ['node_modules/express', 'node_modules/stripe'])
    symlinkSync(join(repositoryRoot, path), project.file(path), 'junction')
  copy('start-program.ts')
})
afterAll(() => project.remove())

test.each(['after-a-crash', 'backend-worker', 'own-api', 'sdk-refund', 'shop'])('%s bills once', (name) => {
  copy(name)
  const flags = nodeArguments.filter((flag) => !flag.startsWith('--conditions'))

  const { status, output } = spawnSync(process.execPath, [...flags, `${name}/run.ts`], {
    cwd: project.path,
    env: { ...process.env, NODE_ENV: undefined },
  })

  expect(status, output.join('')).toBe(0)
})
