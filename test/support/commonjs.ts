/** Shared by the tests of the CommonJS build. */
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { repositoryRoot } from './bundle.ts'

/** Turns off `require` of ES modules, as Vercel does. */
export const NO_REQUIRE_ESM = '--no-experimental-require-module'

/** A CommonJS module whose `charge()` resolves with `CHARGED_ONCE`. */
export const CHARGE_MODULE: string = join(repositoryRoot, 'test/apps/commonjs/charge.js')
export const CHARGED_ONCE = { status: 'succeeded', durable: true, effects: 1 } as const

/** Runs the body of an async function as CommonJS in a new Node process, and returns its result. */
export function evaluate(cwd: string, flags: readonly string[], body: string): unknown {
  const program = `(async () => { ${body} })().then((result) => console.log(JSON.stringify(result)))`
  return JSON.parse(execFileSync(process.execPath, [...flags, '--eval', program], { cwd, env: {}, encoding: 'utf8' }))
}
