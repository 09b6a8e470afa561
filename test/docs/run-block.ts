/** Runs a code block of the docs in this process. */
import ts from 'typescript'
import { blocksOf, textOf } from './markdown.ts'

/** Runs the block that contains `marker`, with `scope` in place of its imports, and returns the expression `result`. */
export async function runBlock<T>(path: string, marker: string, scope: object, result: string): Promise<T> {
  const block = blocksOf(textOf(path), 'ts').find(({ code }) => code.includes(marker))
  const code = ts.transpile(block!.code.replace(/^import .*$/gm, ''), { target: ts.ScriptTarget.ES2022 })
  // oxlint-disable-next-line typescript/no-implied-eval -- the code is the manual's
  const run = new Function(...Object.keys(scope), `return (async () => {${code}; return ${result}})()`)
  return (await run(...Object.values(scope))) as T
}
