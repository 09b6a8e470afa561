/** The page of docs/guides/mobile/credits.md, built from its code blocks, in Chromium. */
import type { ApiDialectOptions } from 'billonce'
import { transform } from 'esbuild'
import { expect } from 'vitest'
import { blocksOf, textOf } from '../../docs/markdown.ts'
import { connectDevTools } from '../../support/devtools.ts'
import type { RealBrowser } from '../../support/real-browser.ts'

export const PAGE = 'docs/guides/mobile/offline-apps.md'
export const PATIENCE = { timeout: 20_000 }

/** What the guide leaves to the application. The button fills the top left corner, where the tests click. */
const SHELL = `<!doctype html>
<meta charset="utf-8">
<button id="button" style="width: 100px; height: 100px">Export</button>
<output id="output">Loading</output>
<script type="importmap">{ "imports": { "billonce": "/billonce.js", "billonce/browser": "/browser.js" } }</script>
<script>
  const session = { scope: 'user_7/live', token: 'token' }
  const job = { id: new URLSearchParams(location.search).get('job') ?? 'job-7' }
</script>`

export function readBlock(marker: string, page = PAGE): string {
  return blocksOf(textOf(page), 'ts').find(({ code }) => code.includes(marker))!.code
}

/** @param signIn the code that comes before the client, and defines `credentials` */
export async function buildPage(signIn: readonly string[], options: Partial<ApiDialectOptions> = {}): Promise<string> {
  const api = readBlock('const dialect', 'test/docs/given/credits-api.txt')
  const button = readBlock('const spend', 'docs/guides/mobile/credits.md')
  const source = [...signIn, api, readBlock('createBillingClient('), button]
    .join('\n')
    .replace(/baseUrl: '.*?'/, "baseUrl: location.origin + '/api'")
    .replace('apiDialect({', `apiDialect({ ...${JSON.stringify(options)},`)
  const { code } = await transform(source, { loader: 'ts' })
  return `${SHELL}<script type="module">${code}</script>`
}

/** Each page gets its own window, because Chromium throttles a tab in the background. */
export async function openPage(browser: RealBrowser, query = '') {
  const devTools = await connectDevTools(browser.profile)
  const { targetId } = await devTools.send('Target.createTarget', {
    url: `${browser.origin}/export${query}`,
    newWindow: true,
  })
  const { sessionId } = await devTools.send<{ sessionId: string }>('Target.attachToTarget', { targetId, flatten: true })
  const send = <T>(method: string, params = {}) => devTools.send<T>(method, params, sessionId)

  async function evaluate(expression: string): Promise<unknown> {
    const { result } = await send<{ result: { value?: unknown } }>('Runtime.evaluate', {
      expression,
      awaitPromise: true,
    })
    return result.value
  }

  // Until the store has read the journal, the button is disabled and there is no message.
  const isReady = 'button.onclick !== null && (!button.disabled || output.textContent !== "")'
  await expect.poll(() => evaluate(isReady), PATIENCE).toBe(true)
  return {
    evaluate,
    signIn: (user: string) => evaluate(`document.cookie = 'user=${user}'`),
    expectMessage: () => expect.poll(() => evaluate('output.textContent'), PATIENCE),
    isDisabled: () => evaluate('button.disabled'),
    async click(clickCount = 1) {
      for (const type of ['mousePressed', 'mouseReleased'])
        await send('Input.dispatchMouseEvent', { type, x: 50, y: 50, button: 'left', clickCount })
    },
    async reload() {
      await evaluate('window.isOldPage = true')
      await send('Page.reload')
      await expect.poll(() => evaluate('!window.isOldPage && button.onclick !== null'), PATIENCE).toBe(true)
    },
    async goOffline() {
      const conditions = { offline: true, latency: 0, downloadThroughput: -1, uploadThroughput: -1 }
      await send('Network.enable')
      await send('Network.emulateNetworkConditions', conditions)
      await expect.poll(() => evaluate('navigator.onLine'), PATIENCE).toBe(false)
    },
  }
}
