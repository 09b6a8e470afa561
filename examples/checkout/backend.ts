/** Serves shop.ts in a child process that serve.ts can kill, and sends the parent its URL. */
import { startServer } from 'billonce/testing/server'
import { payments, redirectToHostedPage } from './shop.ts'

const server = await startServer({
  async handle({ method, url, headers, body }) {
    const target = new URL(url, 'http://shop')
    const response =
      method === 'POST' && target.pathname === '/hosted-page'
        ? await redirectToHostedPage(new URLSearchParams(body).get('order') ?? '')
        : await payments.handle(new Request(target, { method, headers, body: body === '' ? null : body }))
    const text = await response.text()
    return { how: 'reply', status: response.status, headers: Object.fromEntries(response.headers), body: text }
  },
})
process.send?.(server.url)
process.on('disconnect', () => process.exit())
