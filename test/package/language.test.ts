/**
 * The comments of src and the pages of the manual in plain English: each sentence begins with the thing that it is about, such as the caller, the
 * entry or the file. Readers whose first language is another one stumble over the openings below.
 */
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import ts from 'typescript'
import { expect, test } from 'vitest'
import { documents, textOf } from '../docs/markdown.ts'
import { repositoryRoot } from '../support/bundle.ts'

/** A sentence with one of these does not name its subject, or names it too late. */
const hard: readonly RegExp[] = [
  /^What(?:ever)?\b/,
  /^Who(?:ever|m|se)?\b/,
  /^(?:One|Those) (?:of|that|who|whose)\b/,
  /^Of\b/,
  /^That (?:what|which)\b/,
  /^So (?:long|many|much|often)\b/,
  /\bwhoever\b/,
  /\b(?:by|for|of|to) (?:what|who)\b/,
]

interface Comment {
  readonly line: number
  readonly text: string
}

/** All comments of a source file. Line comments below each other are one. */
function commentsOf(source: string): Comment[] {
  const file = ts.createSourceFile('source.ts', source, ts.ScriptTarget.Latest, true)
  const comments: Comment[] = []
  const visit = (node: ts.Node): void => {
    if (ts.isJSDoc(node)) return
    const children = node.getChildren(file)
    for (const child of children) visit(child)
    if (children.length > 0) return
    // Between two tokens there is nothing but space and comments.
    const between = source.slice(node.pos, node.getStart(file))
    for (const { 0: text, index } of between.matchAll(/\/\*.*?\*\/|\/\/.*?\n(?!\s*\/\/)/gs)) {
      comments.push({ line: file.getLineAndCharacterOfPosition(node.pos + index).line + 1, text })
    }
  }
  visit(file)
  return comments
}

/** The sentences of a comment, without the marks around its lines. A blank line, a tag or a list item begins a new one. */
function sentencesOf(comment: string): string[] {
  return comment
    .replaceAll(/^\s*(?:\/\*\*?|\/\/|\*(?!\/))|\*\/$/gm, '')
    .split(/\n\s*(?=\n|@|- |\|)|[.!?]\s/)
    .map((sentence) => sentence.replaceAll(/\s+/g, ' ').replace(/^ ?(?:- )?/, ''))
}

function hardSentencesOf(source: string): string[] {
  return commentsOf(source).flatMap(({ line, text }) =>
    sentencesOf(text)
      .filter((sentence) => hard.some((pattern) => pattern.test(sentence)))
      .map((sentence) => `${line}: ${sentence}`),
  )
}

test('the test reads every comment, and no code', () => {
  const source = `/** What it is. */
const text = 'What a text' // Whoever reads this.
/**
 * The entry is stored. One that
 * is final stays.
 */
const template = \`\${text} // What a template\``
  expect(hardSentencesOf(source)).toEqual(['1: What it is', '2: Whoever reads this', '3: One that is final stays'])
})

test('each sentence in a comment begins with the thing that it is about', () => {
  const folder = join(repositoryRoot, 'src')
  const files = readdirSync(folder, { recursive: true, encoding: 'utf8' }).filter((name) => /\.tsx?$/.test(name))
  const found = files
    .toSorted()
    .flatMap((name) => hardSentencesOf(readFileSync(join(folder, name), 'utf8')).map((hit) => `${name}:${hit}`))
  expect(found).toEqual([])
})

test.each(documents())('each sentence of %s begins with the thing that it is about', (path) => {
  // Headings may be questions, and so may the text of a link to one.
  const prose = textOf(path)
    .replaceAll(/^ *```.*?^ *```|^#[^\n]*|\*\*/gms, '')
    .replaceAll(/(?<!\\)\|/g, '\n\n')
    .replaceAll(/^[^\n.]*\?/gm, '')
  expect(sentencesOf(prose).filter((sentence) => hard.some((pattern) => pattern.test(sentence)))).toEqual([])
})
