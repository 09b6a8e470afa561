/** Links of the pages: to files of the repository that are no pages, and the check that each of them leads somewhere. */
import { existsSync, globSync, readFileSync } from 'node:fs'
import { cp } from 'node:fs/promises'
import { dirname, join, relative } from 'node:path'
import type { MarkdownEnv, MarkdownRenderer } from 'vitepress'

/** What the pages show of the source. It is copied into the site, so that the links work there too. */
const sources = new Set<string>()

/** A public name, the file that declares it, and its place in the API reference. scripts/typedoc.mjs lists them. */
interface LinkTarget {
  readonly file: string
  readonly name: string
  readonly url: string
}

/** As GitHub makes them, so that a link works in both places. */
export function slugOf(heading: string): string {
  return heading
    .trim()
    .toLowerCase()
    .replaceAll(/[^\p{L}\p{N}\s_-]/gu, '')
    .replaceAll(' ', '-')
}

/**
 * Links between files become links between pages. A link to a source file leads to the API reference if its text
 * begins with a public name of that file, in backticks. Otherwise it leads to a copy of the file.
 */
export function followFiles(root: string) {
  const reference = JSON.parse(readFileSync(join(root, 'docs/api/links.json'), 'utf8')) as LinkTarget[]

  return (md: MarkdownRenderer): void => {
    md.core.ruler.push('follow-files', ({ tokens, env }) => {
      const { realPath, path } = env as MarkdownEnv
      const folder = dirname(relative(root, realPath ?? path))
      const inline = tokens.flatMap(({ children }) => children ?? [])

      for (const [index, token] of inline.entries()) {
        const [, file, anchor = ''] = /^([\w./-]+)(#.*)?$/.exec(token.attrGet('href') ?? '') ?? []
        if (file === undefined || file.startsWith('/')) continue

        const target = join(folder, file)
        const text = inline[index + 1]
        const name = text?.type === 'code_inline' ? /^\w+/.exec(text.content)?.[0] : undefined
        const documented = reference.find((entry) => entry.file === target && entry.name === name)
        // The READMEs beside the code are not pages of the site.
        const isPage = target.endsWith('.md') && !/^(src|test)\//.test(target)

        if (documented) token.attrSet('href', `/api/${documented.url}`)
        else if (target === 'docs/README.md') token.attrSet('href', `/index.md${anchor}`)
        else if (isPage) token.attrSet('href', `/${target.replace(/^docs\//, '')}${anchor}`)
        else token.attrSet('href', `/source/${target}.txt`)

        // Also for a public name, because the Markdown that llms.txt lists still links to the file.
        if (!isPage) sources.add(target)
      }
    })
  }
}

/** Throws if a link, or the heading that it names, does not exist in the site. */
export async function finishLinks(root: string, site: string): Promise<void> {
  for (const source of sources) await cp(join(root, source), join(site, 'source', `${source}.txt`))
  const pages = new Map(
    globSync('**/*.html', { cwd: site }).map((page) => [page, readFileSync(join(site, page), 'utf8')]),
  )
  const dead: string[] = []
  for (const [page, html] of pages) {
    for (const [, href = ''] of html.matchAll(/<a\s[^>]*?href="([^"]+)"/g)) {
      if (/^[a-z]+:/.test(href)) continue
      const { pathname, hash } = new URL(href, `http://site/${page}`)
      const path = decodeURIComponent(pathname)
        .slice(1)
        .replace(/(^|\/)$/, '$1index.html')
      const target = pages.get(path)
      const anchor = decodeURIComponent(hash.slice(1))
      const isThere =
        target === undefined ? existsSync(join(site, path)) : !anchor || target.includes(` id="${anchor}"`)
      if (!isThere) dead.push(`${page}: ${href}`)
    }
  }
  if (dead.length > 0) throw new Error(`These links lead nowhere:\n${[...new Set(dead)].join('\n')}`)
}
