// Exits if this Node is older than `engines` in package.json allows. ./dev runs this file, and `npm test` and
// `npm run demo` import it. It must load on old versions of Node too.
import { readFileSync } from 'node:fs'

const { engines } = JSON.parse(readFileSync(new URL('../package.json', import.meta.url), 'utf8'))
const oldest = engines.node.replace('>=', '')
const found = process.versions.node

if (found.localeCompare(oldest, 'en', { numeric: true }) < 0) {
  console.error(`billonce needs Node ${oldest} or newer, but this is Node ${found}. Get it from https://nodejs.org.`)
  process.exit(1)
}
