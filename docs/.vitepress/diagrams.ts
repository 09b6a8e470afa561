/** Draws the blocks in the language `mermaid` while the site is built. GitHub draws the same blocks by itself. */
import { renderMermaidSVG } from 'beautiful-mermaid'
import type { MarkdownRenderer } from 'vitepress'

const MARGIN = 6
/** Its text is small beside that of a page. */
const SCALE = 1.2

export function drawDiagrams(md: MarkdownRenderer): void {
  const fence = md.renderer.rules.fence
  md.renderer.rules.fence = (tokens, index, ...rest) => {
    const token = tokens[index]
    if (token?.info !== 'mermaid') return fence?.(tokens, index, ...rest) ?? ''
    // A screen reader gets the diagram's own text, which names each box and arrow.
    const label = md.utils.escapeHtml(
      token.content
        .trim()
        .replaceAll(/<br\s*\/?>/g, ' ')
        .replaceAll(/-+>+/g, ' to ')
        .replaceAll(/\s*\n\s*/g, '. '),
    )
    const svg = renderMermaidSVG(token.content, { padding: MARGIN })
      // Its styles name a font on a server of somebody else. Ours are in theme/style.css.
      .replace(/<style>[^]*?<\/style>/, '')
      .replace(/viewBox="0 0 (\S+) (\S+)" .*?>/, (_, width: string, height: string) => {
        // Sequences have a wide margin, whatever the options say.
        const cut = token.content.startsWith('sequenceDiagram') ? 30 - MARGIN : 0
        const size = [Number(width) - 2 * cut, Number(height) - 2 * cut] as const
        return `viewBox="${cut} ${cut} ${size.join(' ')}" width="${Math.round(size[0] * SCALE)}" role="img" aria-label="${label}">`
      })
    return `<div class="diagram" v-pre>${svg}</div>\n`
  }
}
