/** Runs the browser guide's two blocks for a token in Chromium, against a token server that rotates refresh tokens. */
// @module-tag full
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished, test } from 'vitest'
import { devToolsArgs } from '../../support/devtools.ts'
import { openRealBrowser } from '../../support/real-browser.ts'
import { startTokenServer } from '../../support/token-server.ts'
import { buildPage, openPage, PATIENCE, readBlock } from './guide-page.ts'

const DONE = 'Done.'
const WAKE = "import('billonce').then(({ wakeClients }) => wakeClients())"

async function setUp() {
  const tokens = await startTokenServer()
  const browser = await openRealBrowser('chromium', devToolsArgs)
  onTestFinished(() => browser.close())

  // The app gets its first token as it launches.
  const html = await buildPage([
    readBlock('function fetchToken', 'docs/recipes/token-refresh.md'),
    'await session.refresh()',
    readBlock('tokenCredentials('),
  ])
  browser.handle('/export', () => new Response(html, { headers: { 'content-type': 'text/html' } }))

  const toCookie = (user: string, token = '') => ({ 'set-cookie': `refresh=${user}:${token}; Path=/auth; HttpOnly` })
  browser.handle('/auth/sign-in', async (request) => {
    const user = await request.text()
    return new Response(null, { headers: toCookie(user, await tokens.signIn(user)) })
  })

  /** The user of each refresh, or the token server's error. */
  const refreshes: string[] = []
  browser.handle('/auth/refresh', async ({ headers }) => {
    const [userId = '', refresh_token = ''] = headers.get('cookie')?.replace('refresh=', '').split(':') ?? []
    const result = await tokens.requestToken({ grant_type: 'refresh_token', refresh_token })
    refreshes.push(result.error ?? userId)
    if (result.error) return new Response(null, { status: 401 })

    // Until the response arrives, another tab would send the used refresh token.
    await sleep(200)
    return Response.json(
      { token: result.access_token, scope: `${userId}/live` },
      { headers: toCookie(userId, result.refresh_token) },
    )
  })

  /** Each request with a valid token, so that a second one shows even though its key is the same. */
  const billed: string[] = []
  const rejectedJobs = new Set<string>()
  browser.handle('/api/credits', async (request) => {
    const { metadata } = (await request.json()) as { metadata: { job: string } }
    const user = await tokens.findOwner(request)
    if (user) billed.push(`${user} for ${metadata.job}`)
    else rejectedJobs.add(metadata.job)
    return user ? Response.json({ ok: true }) : new Response(null, { status: 401 })
  })

  const signIn = (user: string) =>
    browser.run(async (_, body: string) => void (await fetch('/auth/sign-in', { method: 'POST', body })), user)
  return { tokens, refreshes, billed, rejectedJobs, signIn, openTab: (job: string) => openPage(browser, `?job=${job}`) }
}

test("three tabs and the app's own refreshes keep the user signed in, and bill each job once", async () => {
  const { tokens, refreshes, billed, rejectedJobs, signIn, openTab } = await setUp()
  await signIn('ada')
  const tabs = await Promise.all(['a', 'b', 'c'].map(openTab))

  await tokens.expireUserTokens()
  await Promise.all(tabs.map((tab) => tab.click()))
  await expect.poll(() => rejectedJobs.size, PATIENCE).toBe(3)

  // The first tab leaves its refresh to billonce.
  const refreshOften = 'Promise.all([session.refresh(), session.refresh()]).then(session.refresh).then(session.refresh)'
  await Promise.all([
    ...tabs.map((tab) => tab.evaluate(WAKE)),
    ...tabs.slice(1).map((tab) => tab.evaluate(refreshOften)),
  ])

  for (const tab of tabs) await tab.expectMessage().toBe(DONE)
  expect(billed.toSorted()).toEqual(['ada for export:a', 'ada for export:b', 'ada for export:c'])
  expect(new Set(refreshes)).toEqual(new Set(['ada']))
  expect(await tabs[0]!.evaluate('session.refresh().then(() => session.scope)')).toBe('ada/live')
})

test("a refresh with the next user's cookie bills nothing to that user", async () => {
  const { tokens, refreshes, billed, rejectedJobs, signIn, openTab } = await setUp()
  await signIn('ada')
  const adasTab = await openTab('a')
  await tokens.expireUserTokens()

  await signIn('ben')
  const bensTab = await openTab('b')
  await adasTab.click()
  await expect.poll(() => rejectedJobs.size, PATIENCE).toBe(1)
  await adasTab.evaluate(WAKE)
  await expect.poll(() => adasTab.evaluate('session.scope'), PATIENCE).toBe('ben/live')
  await bensTab.click()

  await bensTab.expectMessage().toBe(DONE)
  expect(billed).toEqual(['ben for export:b'])

  await signIn('ada')
  await adasTab.reload()

  await adasTab.expectMessage().toBe(DONE)
  expect(billed).toEqual(['ben for export:b', 'ada for export:a'])
  // One as Ben's tab launches, and the one that shows Ada's tab who is signed in.
  expect(refreshes.filter((user) => user !== 'ada')).toEqual(['ben', 'ben'])
})
