/** Servers on loopback, and a database that seems to be in another region. */
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import type { AddressInfo, Server, Socket } from 'node:net'

export const ROUND_TRIP_MS = 20

/** Returns the server's host and port. The server does not keep the process alive. */
export async function listen(server: Server): Promise<string> {
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  return `127.0.0.1:${(server.address() as AddressInfo).port}`
}

/** Returns the URL of a proxy that makes the database seem distant. */
export async function startDelayProxy(targetUrl: string): Promise<string> {
  const target = new URL(targetUrl)
  const forward = (from: Socket, to: Socket): void => {
    from.on('data', (bytes) => setTimeout(() => to.write(bytes), ROUND_TRIP_MS / 2))
    from.on('end', () => setTimeout(() => to.end(), ROUND_TRIP_MS / 2))
    from.on('error', () => to.destroy())
  }
  const proxy = createServer({ noDelay: true }, (client) => {
    const server = connect({ host: target.hostname, port: Number(target.port || 5432), noDelay: true })
    forward(client, server)
    forward(server, client)
  })

  const url = new URL(target)
  url.host = await listen(proxy)
  return url.href
}
