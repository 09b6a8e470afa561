/** A TCP proxy that stops forwarding without closing, as the network does in a failover. */
import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import type { AddressInfo, Socket } from 'node:net'

export interface SilentProxy {
  /** The target's URL, with the proxy's host and port. */
  readonly url: string
  /** How many connections have fallen silent. */
  readonly silenced: number
  /** From the first bytes of a client that match, nothing passes on its connection, not even its end. */
  silenceAt(pattern: RegExp, connections?: number): void
  /** Silences no further connections. The silent ones stay so. */
  recover(): void
  /** Forwards what was held back, as when a frozen server continues. */
  thaw(): void
  close(): void
}

export async function startSilentProxy(targetUrl: string): Promise<SilentProxy> {
  const target = new URL(targetUrl)
  const sockets: Socket[] = []
  const held: (() => void)[] = []
  let trigger = { pattern: /^/, connections: 0 }
  let silenced = 0

  const proxy = createServer({ allowHalfOpen: true }, (client) => {
    const server = connect({ host: target.hostname, port: Number(target.port || 5432), allowHalfOpen: true })
    let isSilent = false
    sockets.push(client, server)

    client.on('data', (bytes) => {
      if (isSilent || trigger.connections === 0 || !trigger.pattern.test(bytes.toString('latin1'))) return

      isSilent = true
      silenced += 1
      trigger.connections -= 1
      held.push(() => (isSilent = false))
    })

    const runOrHold = (action: () => void): void => void (isSilent ? held.push(action) : action())
    const forward = (from: Socket, to: Socket): void => {
      from.on('data', (bytes) => runOrHold(() => to.write(bytes)))
      from.on('end', () => runOrHold(() => to.end()))
      from.on('error', () => runOrHold(() => to.destroy()))
    }
    forward(client, server)
    forward(server, client)
  })
  await once(proxy.listen(0, '127.0.0.1'), 'listening')

  const url = new URL(target)
  url.host = `127.0.0.1:${(proxy.address() as AddressInfo).port}`

  return {
    url: url.href,
    get silenced() {
      return silenced
    },
    silenceAt: (pattern, connections = 1) => void (trigger = { pattern, connections }),
    recover: () => void (trigger.connections = 0),
    thaw: () => held.splice(0).forEach((action) => action()),
    close() {
      proxy.close()
      for (const socket of sockets) socket.destroy()
    },
  }
}
