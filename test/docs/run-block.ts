/** Runs code blocks of the docs in this process. */
import { failoverSettings } from 'billonce/postgres'
import ts from 'typescript'
import { blocksOf, examplesOf, textOf } from './markdown.ts'
import { transpile } from './transpile.ts'

/**
 * Runs the block that contains `marker`, with `scope` in place of its imports, and returns the expression `result`.
 * The blocks of several markers run as one module, and may come from several pages. The blocks of a source file are
 * its `@example`s.
 *
 * @param edit makes the changes that a page describes in words
 */
export async function runBlock<T>(
  path: string | readonly string[],
  marker: string | readonly string[],
  scope: object,
  result: string,
  edit: (code: string) => string = (code) => code,
): Promise<T> {
  const texts = [path].flat().map(textOf)
  const fenced = ['ts', 'js'].flatMap((language) => texts.flatMap((text) => blocksOf(text, language)))
  const blocks = [...fenced, ...texts.flatMap(examplesOf)]
  const sources = [marker].flat().map((text) => {
    const block = blocks.find(({ code }) => code.includes(text))
    if (!block) throw new Error(`${String(path)} has no block with ${text}.`)
    return block.code.replace(/^(?:import .*$|export )/gm, '')
  })
  const code = transpile(edit(sources.join('\n')), { target: ts.ScriptTarget.ES2022 })
  const globals = { failoverSettings, ...scope }
  // oxlint-disable-next-line typescript/no-implied-eval -- the code is the manual's
  const run = new Function(...Object.keys(globals), `return (async () => {${code}; return ${result}})()`)
  return (await run(...Object.values(globals))) as T
}
