/** HTTPS servers on loopback, with and without HTTP/1.1, and a proxy for them. Each is closed when its test ends. */
import { once } from 'node:events'
import { createServer as createHttp1Server } from 'node:http'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { createServer as createHttp2Server } from 'node:http2'
import type { Http2ServerRequest, Http2ServerResponse } from 'node:http2'
import { connect, createServer as createNetServer } from 'node:net'
import type { AddressInfo, Server, Socket } from 'node:net'
import { text } from 'node:stream/consumers'
import { createServer as createTlsServer } from 'node:tls'
import type { TlsOptions, TLSSocket } from 'node:tls'
import { onTestFinished } from 'vitest'
import { createCertificate } from '../../support/certificate.ts'

export const identity = createCertificate()
export const RECEIPT = '{"id":"ch_1","status":"paid","amount":450,"currency":"eur"}'

export interface Behaviour {
  /** What the server agrees to in the handshake. A client that offers none of them gets the TLS alert. */
  protocols: readonly string[]
  /** Agrees to no protocol, instead of sending that alert. */
  omitsAlert?: boolean
  /** What a connection without `h2` gets instead of HTTP/1.1: HTTP/2 frames, nothing, or a status for each request. */
  withoutHttp2?: 'frames' | 'close' | number | undefined
  /** Retires a connection after so many requests, as nginx does. */
  requestsPerConnection?: number
  declines?: boolean
  /** Responds in place of the fixed receipt or decline. */
  api?: typeof fetch
  /** Resets the connection after reading each of so many requests. */
  resets?: number
}

/** @param behaviour is read for each connection and request, so a test may change it */
export async function serveHttps(behaviour: Behaviour, tls: TlsOptions = {}) {
  /** Each complete request, as in `POST 1.1`. */
  const requests: string[] = []
  const served = new WeakMap<object, number>()

  async function respond(
    request: IncomingMessage | Http2ServerRequest,
    response: ServerResponse | Http2ServerResponse,
  ) {
    const stream = 'stream' in request ? request.stream : undefined
    const connection = stream?.session ?? request.socket
    const count = (served.get(connection) ?? 0) + 1
    served.set(connection, count)

    const { requestsPerConnection = Infinity, withoutHttp2 } = behaviour
    if (count > requestsPerConnection) return
    if (count === requestsPerConnection && stream) stream.session?.goaway(0, stream.id)
    if (count === requestsPerConnection && !stream) response.setHeader('connection', 'close')

    const body = await text(request)
    requests.push(`${request.method} ${request.httpVersion}`)
    if (behaviour.resets) {
      behaviour.resets -= 1
      return void connection.destroy()
    }

    response.setHeader('content-type', 'application/json')
    if (behaviour.api) {
      const { method = 'GET', url } = request
      const headers = Object.entries(request.headers).filter(([name]) => !name.startsWith(':')) as [string, string][]
      const result = await behaviour.api(`https://127.0.0.1${url}`, { method, headers, body: body || null })
      response.statusCode = result.status
      return void response.end(await result.text())
    }

    const isWrongVersion = !stream && typeof withoutHttp2 === 'number'
    response.statusCode = isWrongVersion ? withoutHttp2 : behaviour.declines ? 402 : 200
    response.end(isWrongVersion ? '' : behaviour.declines ? '{"error":{"code":"card_declined"}}' : RECEIPT)
  }

  const listener = (...args: Parameters<typeof respond>): void => void respond(...args).catch(() => {})
  const http1 = createHttp1Server(listener)
  const http2 = createHttp2Server(listener)

  function route(socket: TLSSocket): void {
    socket.on('error', () => {})
    if (socket.alpnProtocol === 'h2') return void http2.emit('connection', socket)

    const EMPTY_SETTINGS_FRAME = Buffer.from('000000040000000000', 'hex')
    if (behaviour.withoutHttp2 === 'frames') socket.resume().write(EMPTY_SETTINGS_FRAME)
    else if (behaviour.withoutHttp2 === 'close') socket.resume().end()
    else http1.emit('connection', socket)
  }

  const ALPNCallback = ({ protocols }: { protocols: string[] }) =>
    behaviour.protocols.find((protocol) => protocols.includes(protocol))
  const withAlpn = createTlsServer({ ...identity, ...tls, ALPNCallback }, route)
  const withoutAlpn = createTlsServer({ ...identity, ...tls }, route)

  // Node's TLS server cannot choose to omit the alert, so look for the offered protocols in the client's first message.
  const front = createNetServer((socket) => {
    socket.once('data', (hello: Buffer) => {
      socket.pause().unshift(hello)
      const isOffered = behaviour.protocols.some((name) => hello.includes(name === 'h2' ? '\x08http/1.1\x02h2' : name))
      const server = behaviour.omitsAlert && !isOffered ? withoutAlpn : withAlpn
      server.emit('connection', socket)
    })
  })
  const { port, sockets } = await listen(front)
  return { baseUrl: `https://127.0.0.1:${port}`, requests, sockets }
}

/** A proxy that opens a tunnel to a port on loopback. */
export async function serveProxy() {
  const proxy = createHttp1Server().on('connect', ({ url = '' }, client: Socket) => {
    const target = connect(Number(url.split(':')[1]), '127.0.0.1', () => {
      client.write('HTTP/1.1 200 OK\r\n\r\n')
      client.pipe(target).pipe(client)
    })
    target.on('error', () => client.destroy())
    client.on('close', () => target.destroy())
  })
  const { port, sockets } = await listen(proxy)
  return { uri: `http://127.0.0.1:${port}`, sockets }
}

/** The client remembers what an origin has turned down, so no two tests may get the same port. */
const usedPorts = new Set<number>()

async function listen(server: Server): Promise<{ port: number; sockets: Socket[] }> {
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const { port } = server.address() as AddressInfo
  if (usedPorts.has(port)) return await listen(server.close())
  usedPorts.add(port)

  const sockets: Socket[] = []
  server.on('connection', (socket) => sockets.push(socket.on('error', () => {})))
  onTestFinished(() => {
    for (const socket of sockets) socket.destroy()
    server.close()
  })
  return { port, sockets }
}
