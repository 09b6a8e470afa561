/**
 * Builds and serves the app, with the fake billing API on the same origin.
 *
 *     node --conditions=billonce-source examples/mobile/serve.ts
 *
 * `PORT` sets the port. The default is 4174, or a free port if that is taken.
 */
import { createServer, request as httpRequest } from 'node:http'
import type { IncomingMessage, Server, ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { json, text } from 'node:stream/consumers'
import { fileURLToPath } from 'node:url'
import { accounts } from './accounts.ts'
import type { PanelAction } from './dev-api.ts'
import { buildApp } from './build.ts'
import { startFakeApi } from './fake-api.ts'
import type { MobileApi } from './fake-api.ts'
import type { Report } from './office.ts'

export interface RunningApp {
  /** With a trailing slash. */
  readonly url: string
  readonly api: MobileApi
  close(): Promise<void>
}

/** Starts the app and the API, on a free port if `port` is absent or taken. */
export async function startApp(options: { readonly port?: number } = {}): Promise<RunningApp> {
  const [files, api] = await Promise.all([buildApp(), startFakeApi()])
  const handleRequest = async (request: IncomingMessage, response: ServerResponse): Promise<void> => {
    const { pathname } = new URL(request.url ?? '/', 'http://127.0.0.1')
    if (pathname.startsWith('/billing/')) {
      if (!api.isReachable) request.socket.resetAndDestroy()
      else if (pathname === '/billing/v1/reports') await receiveReport(request, response, api)
      else proxyToApi(request, response, api)
      return
    }
    if (pathname === '/dev-panel') {
      if (request.method === 'POST') {
        const action = (await json(request)) as PanelAction
        if ('book' in action) await api.office.book(action.book)
        else api.setFault(action)
      }
      response.writeHead(200, { 'content-type': 'application/json', 'cache-control': 'no-store' })
      response.end(JSON.stringify(api.getState()))
      return
    }
    if (pathname === '/alerts') {
      console.log(`alerts: ${await text(request)}`)
      response.writeHead(204).end()
      return
    }
    const file = files.get(pathname.slice(1))
    if (!file) {
      response.writeHead(404).end()
      return
    }
    response.writeHead(200, { 'content-type': file.type, 'cache-control': 'no-cache' }).end(file.body)
  }
  const server = createServer((request, response) => {
    handleRequest(request, response).catch(() => response.destroy())
  })

  // Listen last, so that every request finds the handler.
  await listen(server, options.port ?? 0).catch((error: unknown) => {
    if ((error as NodeJS.ErrnoException).code !== 'EADDRINUSE') throw error
    return listen(server, 0)
  })
  return {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}/`,
    api,
    async close() {
      server.closeAllConnections()
      await new Promise((resolve) => server.close(resolve))
      await api.close()
    },
  }
}

async function receiveReport(request: IncomingMessage, response: ServerResponse, api: MobileApi): Promise<void> {
  const reporter = accounts.find(({ token }) => request.headers.authorization === `Bearer ${token}`)
  if (!reporter) return void response.writeHead(401).end()

  const report = (await json(request)) as Report
  api.office.receive(report, reporter)
  response.writeHead(200, { 'content-type': 'application/json' }).end(JSON.stringify({ key: report.alert.key }))
}

/** If the API breaks its connection, so does the proxy. */
function proxyToApi(request: IncomingMessage, response: ServerResponse, api: MobileApi): void {
  const inner = httpRequest(
    `${api.url}${(request.url ?? '').slice('/billing'.length)}`,
    { method: request.method, headers: request.headers },
    (upstream) => {
      response.writeHead(upstream.statusCode ?? 502, upstream.headers)
      response.flushHeaders()
      upstream.on('error', () => response.destroy())
      upstream.pipe(response)
    },
  )
  inner.on('error', () => request.socket.destroy())
  request.pipe(inner)
}

async function listen(server: Server, port: number): Promise<void> {
  await new Promise<void>((resolve, reject) => {
    server.once('error', reject)
    server.listen(port, '127.0.0.1', () => {
      server.off('error', reject)
      resolve()
    })
  })
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  // The same port each time, because browser storage belongs to an origin.
  const port = Number(process.env['PORT'] ?? 4174)
  const app = await startApp({ port })
  console.log(`app: ${app.url}`)
}
