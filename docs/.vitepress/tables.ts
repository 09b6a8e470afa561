/** Marks the tables that are too wide for a phone. There, theme/style.css shows each of their rows as a block. */
import type { MarkdownRenderer } from 'vitepress'

type Token = ReturnType<MarkdownRenderer['parse']>[number]

/** About what one line holds at 360 px. */
const MAX_ROW_CHARACTERS = 34

export function stackWideTables(md: MarkdownRenderer): void {
  md.core.ruler.push('stack-wide-tables', ({ tokens }) => {
    let start = 0
    for (const [index, { type }] of tokens.entries()) {
      if (type === 'table_open') start = index
      if (type === 'table_close') labelIfWide(tokens.slice(start, index))
    }
  })
}

function labelIfWide(table: readonly Token[]): void {
  const rows: { token: Token; text: string }[][] = []
  for (const [index, token] of table.entries()) {
    if (token.type === 'tr_open') rows.push([])
    if (['th_open', 'td_open'].includes(token.type)) rows.at(-1)?.push({ token, text: readText(table[index + 1]) })
  }

  const isWide = rows.some((row) => row.map(({ text }) => text).join(' ').length > MAX_ROW_CHARACTERS)
  if (!isWide) return

  table[0]?.attrJoin('class', 'stacked')

  // In a block, a cell no longer stands under its column's heading, so it repeats the heading.
  const [header = [], ...body] = rows
  for (const row of body) {
    for (const [column, { token }] of row.entries()) {
      const label = header[column]?.text
      if (column > 0 && label) token.attrSet('data-label', label)
    }
  }
}

function readText(cell: Token | undefined): string {
  const parts = cell?.children?.filter(({ type }) => type !== 'html_inline') ?? []
  return parts.map(({ content }) => content).join('')
}
