/** Tests the servers of `./dev`, and the built docs site in Chromium. Screenshots go to test-results/site. */
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { globSync } from 'node:fs'
import { createServer } from 'node:net'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { promisify } from 'node:util'
import axe from 'axe-core'
import * as billonce from 'billonce'
import { chromium } from 'playwright'
import type { Browser, Page } from 'playwright'
import { beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import topics from '../../docs/.vitepress/topics.json' with { type: 'json' }
import manifest from '../../package.json' with { type: 'json' }
import { chromiumArgs, findBrowser } from '../support/browsers.ts'
import { repositoryRoot } from '../support/bundle.ts'
import { nodeArguments } from '../support/node-program.ts'
import { blocksOf, textOf } from './markdown.ts'

const site = join(repositoryRoot, 'docs/.vitepress/dist')
const found = findBrowser('chromium')

/** Starts a server for this test. @returns the URL that it prints */
async function serve(args: readonly string[], port = 0): Promise<URL> {
  const child = spawn(process.execPath, [...nodeArguments, ...args], {
    cwd: repositoryRoot,
    env: { PATH: process.env['PATH'], PORT: String(port) },
    stdio: ['pipe', 'pipe', 'inherit'],
  })
  const ended = once(child, 'exit')
  onTestFinished(async () => {
    child.kill('SIGINT')
    await ended
  })
  const [line] = await Promise.race([once(child.stdout, 'data'), ended])
  return new URL(/http\S+/.exec(String(line))?.[0] ?? '')
}

function launchChromium(): Promise<Browser> {
  return chromium.launch({
    args: [...chromiumArgs],
    ...(found?.from === 'system' ? { executablePath: found.path } : {}),
  })
}

/** Resolves once the page is interactive. */
async function visit(page: Page, url: string): Promise<void> {
  await page.goto(url)
  await page.waitForFunction(() => '__vue_app__' in (document.querySelector('#app') ?? {}))
}

test.each(['scripts/serve-docs.mjs examples/checkout', 'examples/checkout/serve.ts', 'examples/mobile/serve.ts'])(
  '%s falls back to a free port, and listens on loopback only',
  { tags: 'long' },
  async (command) => {
    await using taken = createServer().listen(0, '127.0.0.1')
    await once(taken, 'listening')
    const { port } = taken.address() as AddressInfo
    const url = await serve(command.split(' '), port)
    expect(url.hostname).toBe('127.0.0.1')
    expect(Number(url.port)).not.toBe(port)
    expect(await (await fetch(url)).text()).toContain('<title>')
  },
)

test('the home page shows the first program of the README', () => {
  const [program] = blocksOf(textOf('docs/index.md'), 'js')
  expect(program?.code).toContain('createBillingClient(')
  expect(textOf('README.md')).toContain(`\n${program?.code}\n\`\`\``)
})

describe('the docs site', { tags: 'long', timeout: 900_000 }, () => {
  beforeAll(async () => {
    await promisify(execFile)('npm', ['run', 'docs'], { cwd: repositoryRoot, env: { PATH: process.env['PATH'] } })
  }, 600_000)

  test('llms.txt links to every page and to the reference of every subpath', async () => {
    const url = await serve(['scripts/serve-docs.mjs'])
    const text = await (await fetch(`${url.href}llms.txt`)).text()
    const read = new Map<string, string>()
    for (const [, link = ''] of text.matchAll(/\]\((.+?)\)/g)) {
      const response = await fetch(url.href + link)
      expect(response.status, link).toBe(200)
      read.set(link, await response.text())
    }
    for (const page of globSync('docs/*.md', { cwd: repositoryRoot })) expect(text).toContain(`(markdown/${page})`)
    const titles = [...read].filter(([link]) => link.includes('/api/')).map(([, page]) => page.split('\n', 1)[0])
    const paths = Object.keys(manifest.exports).filter((path) => !['./package.json', './desk'].includes(path))
    const topicTitles = Object.values(topics).map(({ title }) => `# ${title}`)
    expect(new Set(titles)).toEqual(new Set([...paths.map((path) => `# billonce${path.slice(1)}`), ...topicTitles]))
  })

  test('the main module lists its exports, and its topics begin with the client and the error classes', () => {
    const readNames = (page: string) => textOf(`docs/api/${page}.md`).match(/(?<=^### (?:`abstract` )?)\w+/gm) ?? []
    const listed = textOf('docs/api/billonce.md').match(/(?<=\[`)\w+/g)
    const deprecated = ['forgetfulJournal', 'probeReceiver']
    expect([...(listed ?? []), ...deprecated]).toEqual(expect.arrayContaining(Object.keys(billonce)))
    expect(Object.keys(topics).flatMap(readNames)).toEqual(listed)

    const errors = Object.keys(billonce).filter((name) => name.endsWith('Error'))
    expect(readNames('client')[0]).toBe('createBillingClient')
    expect(new Set(readNames('errors').slice(0, errors.length))).toEqual(new Set(errors))
  })

  test('the reference begins the options with baseUrl and the methods with the three calls, and shows defaults', () => {
    expect(/^\|.*?`(\w+)/m.exec(textOf('docs/api/options.md'))?.[1]).toBe('baseUrl')

    const client = textOf('docs/api/client.md')
    expect(client.match(/(?<=^##### ).+(?=\(\))/gm)?.slice(0, 3)).toEqual(['charge', 'recordUsage', 'consumeCredits'])
    expect(client).toMatch(/`background\?` \|.*\| false \|/)
  })

  test('no link to a type opens source text', () => {
    const linkToSource = /href="\/source\/src\/[^>]*><code[^>]*>[A-Z]\w+</g
    const pages = globSync('docs/.vitepress/dist/*.html', { cwd: repositoryRoot })
    expect(pages).not.toEqual([])
    expect(pages.flatMap((page) => textOf(page).match(linkToSource) ?? [])).toEqual([])
  })

  test.runIf(found).each([
    ['options', 'BillingClientOptions', 'api/options'],
    ['CONTRIBUTING', 'JournalStore', 'api/billonce/extend'],
    ['api/billonce/checkout', 'CheckoutRoutes', 'api/billonce/checkout'],
  ])('in %s.html, the link to %s opens its section of %s.html', async (from, name, to) => {
    const url = await serve(['scripts/serve-docs.mjs'])
    await using browser = await launchChromium()
    const page = await browser.newPage()
    await visit(page, `${url.href}${from}.html`)

    await page.locator('main').getByRole('link', { name, exact: true }).first().click()
    await page.waitForURL(({ pathname }) => pathname === `/${to}.html`)

    const heading = page.locator('h3', { hasText: new RegExp(`^${name}\\b`) })
    const isAtTop = () =>
      heading.evaluate((element) => {
        const { top } = element.getBoundingClientRect()
        return top > 64 && top < 300
      })
    await expect.poll(isAtTop, { timeout: 20_000 }).toBe(true)
  })

  test.runIf(found)('no page of the main module is longer than 25,000 px', async () => {
    const url = await serve(['scripts/serve-docs.mjs'])
    await using browser = await launchChromium()
    const page = await browser.newPage({ viewport: { width: 1440, height: 800 } })

    for (const name of ['billonce', ...Object.keys(topics)]) {
      await visit(page, `${url.href}api/${name}.html`)
      expect(await page.evaluate(() => document.body.scrollHeight), name).toBeLessThan(25_000)
    }
  })

  test.runIf(found)('on a phone, an option fills the width, and its cells repeat their headings', async () => {
    const url = await serve(['scripts/serve-docs.mjs'])
    await using browser = await launchChromium()
    const page = await browser.newPage({ viewport: { width: 360, height: 800 } })

    for (const path of ['options.html', 'api/options.html']) {
      await visit(page, url.href + path)
      const table = page.locator('table', { hasText: 'baseUrl' }).first()
      const heading = await table.locator('th').last().textContent()
      const cell = table.locator('td').last()

      expect((await cell.boundingBox())?.width, path).toBeGreaterThan(300)
      expect(await cell.evaluate((element) => getComputedStyle(element, '::before').content)).toContain(heading)
    }
  })

  test.runIf(found).each([
    ['charge', 'client', 3],
    ['retry', 'failures', 3],
    ['debug', 'troubleshooting', 1],
    ['browser checkout', 'browser-checkout', 3],
    ['3-D Secure', 'browser-checkout', 3],
    ['offline', 'offline', 1],
    ['outbox', 'postgres', 1],
    ['Prisma', 'postgres', 1],
    ['Vercel', 'serverless', 1],
    ['CORS', 'checkout-page', 1],
  ])('a search for "%s" has %s.html among its first %i results', async (query, name, count) => {
    const url = await serve(['scripts/serve-docs.mjs'])
    await using browser = await launchChromium()
    const page = await browser.newPage()
    await visit(page, url.href)
    await page.getByRole('button', { name: 'Search' }).click()
    await page.locator('#localsearch-input').fill(query)
    const results = page.locator('.VPLocalSearchBox a.result')
    await results.first().waitFor({ timeout: 120_000 })
    const paths = await results.evaluateAll((links: HTMLAnchorElement[]) => links.map(({ pathname }) => pathname))
    expect(paths.slice(0, count)).toContain(`/${name}.html`)
  })

  test.runIf(found)('clips no code at 1440 px, and no page or table scrolls sideways at 360 px', async () => {
    const url = await serve(['scripts/serve-docs.mjs'])
    await using browser = await launchChromium()
    const page = await browser.newPage()
    const overflowing: string[] = []
    const paths = globSync(['*.html', '{api,bench,examples}/**/*.html'], { cwd: site })
    expect(paths).toContain('stripe.html')
    for (const path of paths) {
      await visit(page, url.href + path)
      for (const [width, selector] of [
        [1440, 'html, pre'],
        [360, 'html, table'],
      ] as const) {
        await page.setViewportSize({ width, height: 800 })
        const overflows = await page
          .locator(selector)
          .evaluateAll((elements) => elements.some(({ scrollWidth, clientWidth }) => scrollWidth > clientWidth))
        if (overflows) overflowing.push(`${path} at ${width} px`)
      }
    }
    expect(overflowing).toEqual([])
  })

  test.runIf(found).each([
    { colorScheme: 'light', width: 1280 },
    { colorScheme: 'dark', width: 1280 },
    { colorScheme: 'light', width: 360 },
  ] as const)('has no serious axe violations in $colorScheme mode at width $width', async ({ colorScheme, width }) => {
    const url = await serve(['scripts/serve-docs.mjs'])
    await using browser = await launchChromium()
    const page = await browser.newPage({ colorScheme, viewport: { width, height: 800 }, reducedMotion: 'reduce' })
    const findings: string[] = []
    // The reference pages share one template, so two of them are enough.
    const pages = globSync(['*.html', '{bench,examples}/**/*.html', 'api/{index,billonce/meter}.html'], { cwd: site })
    expect(pages).toContain('testing.html')
    for (const path of pages) {
      await visit(page, url.href + path)
      if (path === 'testing.html')
        await page.screenshot({ path: join(repositoryRoot, `test-results/site/${colorScheme}-${width}.png`) })
      await page.evaluate(axe.source)
      const violations = await page.evaluate(
        async () =>
          (await (window as unknown as { axe: typeof axe }).axe.run({ resultTypes: ['violations'] })).violations,
      )
      for (const { id, nodes } of violations.filter(({ impact }) => impact === 'serious' || impact === 'critical'))
        findings.push(...nodes.map(({ html, any }) => `${path}: ${id}: ${html.slice(0, 60)} ${any[0]?.message}`))
    }
    expect(findings).toEqual([])
  })
})
