/** Serves `checkoutRoutes`, a webhook and a page. It gets its options in an IPC message, and responds with its port. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { postgresJournal } from 'billonce/postgres'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createCheckout } from './checkout-routes.ts'
import { createSessionCheckout } from './session-routes.ts'
import type { SessionProvider } from './session-routes.ts'

export interface ServerOptions {
  readonly providerUrl: string
  /** A PostgreSQL URL, or the path of a SQLite file. */
  readonly database: string
  /** Hands out this provider's payment sessions, instead of charging cards. */
  readonly sessions?: SessionProvider
  readonly port?: number
  readonly callsStart?: boolean
  /** Shortens random delays, such as the up to two seconds before `start()` sends a backlog. */
  readonly hasShortJitter?: boolean
  /** Kills the process once a try's result is stored, before the order ships or the page gets a response. */
  readonly diesAfterResponse?: boolean
  /** The page's files, by path. */
  readonly files?: Readonly<Record<string, { readonly type: string; readonly body: string }>>
}

process.on('disconnect', () => process.exit())
const [options] = (await once(process, 'message')) as [ServerOptions]
const { database } = options
const journal = database.startsWith('postgres')
  ? postgresJournal({ schema: 'billonce', pool: new (await import('pg')).Pool({ connectionString: database }) })
  : sqliteJournal({ path: database })
const die = options.diesAfterResponse ? () => process.kill(process.pid, 'SIGKILL') : undefined
const { billing, routes } = options.sessions
  ? createSessionCheckout(options.providerUrl, journal, options.sessions)
  : createCheckout(options.providerUrl, journal, die)
if (options.hasShortJitter) Math.random = () => 0.05
if (options.callsStart) billing.start()

const server = createServer((request, response) => {
  const file = options.files?.[request.url ?? '']
  if (file) response.setHeader('content-type', file.type).end(file.body)
  else if (request.url?.startsWith('/webhook/'))
    routes.refresh(request.url.slice('/webhook/'.length)).then(
      ({ status }) => response.end(status),
      (error: unknown) => response.writeHead(500).end(String(error)),
    )
  else
    routes.handleNode(
      request,
      die && request.method === 'POST' ? { statusCode: 0, setHeader() {}, end: die } : response,
    )
}).listen(options.port ?? 0, '127.0.0.1', () => process.send?.((server.address() as AddressInfo).port))
