// Replaces the SQLite journal's worker modules in dist with one string, in dist/journals/sqlite/program.js.
import { unlinkSync, writeFileSync } from 'node:fs'
import { threadProgram } from './thread-program.mjs'

const { text, modules } = await threadProgram()
writeFileSync('dist/journals/sqlite/program.js', `export const program = ${JSON.stringify(text)};\n`)
// Modules outside sqlite/, such as the entry states, are also used by the main thread and must stay.
for (const path of modules.filter((module) => module.startsWith('src/journals/sqlite/'))) {
  const name = path.replace(/^src/, 'dist').replace(/\.ts$/, '')
  for (const end of ['.js', '.d.ts', '.d.ts.map']) unlinkSync(name + end)
}
