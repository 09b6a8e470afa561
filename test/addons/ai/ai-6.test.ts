// @module-tag long
import { execFileSync } from 'node:child_process'
import { expect, onTestFinished, test } from 'vitest'
import { runCompiler } from '../../support/compile.ts'
import { removeTree } from '../../support/files.ts'
import { installApp } from '../../support/install-app.ts'
import { newDatabase } from '../../support/postgres.ts'

test('the packed middleware compiles and bills with ai 6', { tags: 'long', timeout: 300_000 }, async () => {
  const database = await newDatabase()
  onTestFinished(() => database.stop())
  const cwd = installApp('ai-6')
  onTestFinished(() => removeTree(cwd))

  expect(runCompiler(cwd, ['--strict', '--skipLibCheck', '--module', 'nodenext', '--types', 'node', 'app.ts'])).toEqual(
    [],
  )

  const output = execFileSync(process.execPath, ['app.js', database.url], { cwd, encoding: 'utf8' })
  expect(JSON.parse(output)).toEqual({ generated: 158, streamed: 158, stopped: 140, required: 1000 + 1024 })
})
