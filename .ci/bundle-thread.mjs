// Puts the thread of the SQLite journal into the package: as a text in dist/core/journal/sqlite/program.js, instead of its modules.
import { rmSync, writeFileSync } from 'node:fs'
import { threadProgram } from './thread-program.mjs'

const { text, modules } = await threadProgram()
writeFileSync('dist/core/journal/sqlite/program.js', `export const program = ${JSON.stringify(text)};\n`)
// The thread shares a few words with the rest, such as the states of an entry. Those modules stay.
for (const path of modules.filter((one) => one.startsWith('src/core/journal/sqlite/'))) {
  const name = path.replace(/^src/, 'dist').replace(/\.ts$/, '')
  for (const end of ['.js', '.d.ts']) rmSync(name + end)
}
