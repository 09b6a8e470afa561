/** Runs the loggers that docs/production/journals.md advises for a config module. */
// @module-tag full
import { writeFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { expect, onTestFinished, test } from 'vitest'
import { billonce, makeJournal, temporaryFolder } from '../cli/cli.ts'
import { textOf } from './markdown.ts'

const findCode = (pattern: RegExp) => pattern.exec(textOf('docs/production/journals.md'))?.[1]
const createWinston = (transport?: string) => `winston.createLogger({ transports: [${transport}] })`

test.for([
  ['pino', 'stdout', 'pino()'],
  ['pino', 'stderr', findCode(/`(pino\(.+?)`/)],
  ['winston', 'stdout', createWinston('new winston.transports.Console()')],
  ['winston', 'stderr', createWinston(findCode(/`(new winston.+?)`/))],
] as const)('%s in a config module writes only to %s', async ([name, stream, logger]) => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.remove())
  await makeJournal(folder.file('journal.sqlite'))

  const path = JSON.stringify(createRequire(import.meta.url).resolve(name))
  writeFileSync(folder.file('config.cjs'), `const ${name} = require(${path}); ${logger}.warn('log-line')`)
  const result = await billonce(['list', '--json', '--journal', 'journal.sqlite', '--config', 'config.cjs'], {
    cwd: folder.path,
  })

  expect(result.code).toBe(0)
  expect(result[stream]).toContain('log-line')
  expect(result[stream === 'stdout' ? 'stderr' : 'stdout']).not.toContain('log-line')
})
