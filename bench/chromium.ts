/** Runs a module in a page of Chromium, whose server books every POST. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { build } from 'esbuild'
import { chromium } from 'playwright'
import { chromiumArgs, findBrowser } from '../test/support/browsers.ts'

interface ModuleInPage {
  /** Evaluates a call of one of the module's exports, such as `fill(100)`. */
  readonly call: <T>(code: string) => Promise<T>
  /** The CPU time of all the browser's processes so far, because IndexedDB works outside the page's process. */
  readonly readCpuMs: () => Promise<number>
  readonly close: () => Promise<void>
}

/** @param contents the module's source, whose imports are relative to this folder */
export async function openInChromium(contents: string): Promise<ModuleInPage> {
  const { outputFiles } = await build({
    stdin: { contents, resolveDir: import.meta.dirname },
    conditions: ['billonce-source'],
    bundle: true,
    format: 'esm',
    write: false,
  })
  const server = createServer((request, response) => {
    if (request.url === '/module.js') response.setHeader('content-type', 'text/javascript').end(outputFiles[0]?.text)
    else if (request.method === 'POST') response.setHeader('content-type', 'application/json').end('{"id":"sale_1"}')
    else response.setHeader('content-type', 'text/html').end('<title>Benchmark</title>')
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  // A persistent context keeps IndexedDB on disk. Without a folder, Playwright makes a profile and removes it afterwards.
  const context = await chromium.launchPersistentContext('', {
    executablePath: findBrowser('chromium')?.path ?? '',
    args: [...chromiumArgs],
  })
  const page = await context.newPage()
  await page.goto(`http://127.0.0.1:${(server.address() as AddressInfo).port}/`)
  return {
    call: (code) => page.evaluate(`import('/module.js').then((module) => module.${code})`),
    async readCpuMs() {
      const session = await context.browser()!.newBrowserCDPSession()
      const { processInfo } = await session.send('SystemInfo.getProcessInfo')
      await session.detach()
      return processInfo.reduce((sum, { cpuTime }) => sum + cpuTime * 1000, 0)
    },
    async close() {
      await context.close()
      server.close()
    },
  }
}
