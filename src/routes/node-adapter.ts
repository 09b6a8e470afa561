/**
 * Adapts a `Request` handler to Fastify, and to frameworks that use `IncomingMessage` and `ServerResponse`, such as
 * Express. The types are structural, so this file imports nothing from Node or a framework.
 */

/** An `http.IncomingMessage`, or a framework's extension of it. */
export interface NodeRequest {
  readonly method?: string | undefined
  readonly url?: string | undefined
  /** In Express, the full URL, including the mount path that `app.use` strips from `url`. */
  readonly originalUrl?: string | undefined
  readonly headers: Readonly<Record<string, string | readonly string[] | undefined>>
  readonly readableEnded: boolean
  /** The raw body, if a framework has buffered it: `rawBody`, or `body` after `express.raw()`. */
  readonly rawBody?: unknown
  readonly body?: unknown
  // oxlint-disable-next-line typescript/no-explicit-any -- each event has other arguments
  on(event: string, listener: (...args: any[]) => void): unknown
  pause(): unknown
  resume(): unknown
}

/** An `http.ServerResponse`. */
export interface NodeResponse {
  statusCode: number
  setHeader(name: string, value: string): unknown
  end(body: string): unknown
}

/**
 * Calls `handle` with a Node request, and writes its `Response` to the Node response. Rejects only if `handle` does.
 * `inbox.once` also works behind `express.json()`. A webhook's route has to come before it.
 */
export async function answerNode(
  request: NodeRequest,
  response: NodeResponse,
  handle: (request: Request) => Promise<Response>,
): Promise<void> {
  const { stream, drop } = createBodyStream(request)
  const answer = await handle(await toFetchRequest(request, stream).catch(createUnroutableRequest))
  response.statusCode = answer.status
  for (const [name, value] of answer.headers) response.setHeader(name, value)
  response.end(await answer.text())
  drop()
}

/** The members of a Fastify 5 instance that `fastifyPlugin` uses. */
export interface FastifyApp {
  removeAllContentTypeParsers(): unknown
  addContentTypeParser(
    type: string,
    options: { parseAs: 'buffer' },
    parse: (request: unknown, body: unknown, done: (error: null, body: unknown) => void) => void,
  ): unknown
  all(path: string, handler: (request: { raw: NodeRequest; body: unknown }) => Promise<Response>): unknown
}

/**
 * Returns a Fastify 5 plugin that serves the routes of `stripePayments`. Your hooks run as for any route, and `order`
 * gets Fastify's request as its third argument. Body parsing is disabled only for routes under the plugin's prefix.
 *
 * @example
 * fastify.register(fastifyPlugin(payments), { prefix: '/billing' })
 */
export function fastifyPlugin(payments: {
  readonly handle: (request: Request, from?: unknown) => Promise<Response>
}): (app: FastifyApp) => Promise<void> {
  return async (app) => {
    // Keep the body unparsed, because Stripe signs the exact bytes. This affects only the plugin's own routes:
    // https://fastify.dev/docs/latest/Reference/ContentTypeParser/
    app.removeAllContentTypeParsers()
    app.addContentTypeParser('*', { parseAs: 'buffer' }, (_, body, done) => done(null, body))
    app.all('/*', async (request) => {
      const { method, url, headers } = request.raw
      const parts = { method, url, headers, body: request.body, readableEnded: false }
      return await payments.handle(await toFetchRequest(parts, null).catch(createUnroutableRequest), request)
    })
  }
}

/** A fallback request that matches no route. Used when the `Request` constructor throws, as it does for TRACE. */
function createUnroutableRequest(): Request {
  return new Request('http://localhost/')
}

async function toFetchRequest(
  request: Omit<NodeRequest, 'on' | 'pause' | 'resume'>,
  stream: ReadableStream<Uint8Array> | null,
): Promise<Request> {
  const { method = 'GET', url = '/', originalUrl = url, headers, rawBody, body } = request
  const all = Object.entries(headers).filter(([name, value]) => value !== undefined && !name.startsWith(':'))
  const init = { method, headers: all.map(([name, value]): [string, string] => [name, String(value)]) }
  const href = `http://${String(headers['host'] ?? 'localhost')}${originalUrl}`
  if (method === 'GET' || method === 'HEAD') return new Request(href, init)

  const bufferedBody = [rawBody, body].find(
    (candidate) => typeof candidate === 'string' || candidate instanceof Uint8Array,
  )
  const isRead = bufferedBody === undefined && request.readableEnded
  const restoredBody = isRead ? readRestoredBody(request) : undefined
  const half = { duplex: 'half' }
  const webRequest = new Request(href, {
    ...init,
    ...half,
    body: isRead ? (restoredBody ?? '') : ((bufferedBody as BodyInit | undefined) ?? stream),
  })
  if (!isRead) return webRequest

  // Other middleware has consumed the body. If its bytes are gone, set `bodyUsed`, so that a handler that
  // needs them reports that.
  if (!restoredBody) await webRequest.text()
  if (body !== undefined && /\bjson\b/i.test(String(headers['content-type']))) parsedBodies.set(webRequest, body)
  return webRequest
}

/**
 * Vercel consumes the stream to fill `request.body`, and then makes `read()` return the bytes again (`restoreBody` in
 * `@vercel/node`). Any other stream that has ended returns `null`.
 */
function readRestoredBody(request: object): BodyInit | undefined {
  const bytes = (request as { read?: () => unknown }).read?.()
  return bytes instanceof Uint8Array ? (bytes as BodyInit) : undefined
}

const parsedBodies = new WeakMap<Request, unknown>()

/**
 * @internal The body that a parser such as `express.json()` has read before `answerNode`, serialized again. These are not
 * the bytes that were sent, so a webhook's signature cannot be checked against them.
 */
export function findParsedJson(request: Request): string | undefined {
  return parsedBodies.has(request) ? JSON.stringify(parsedBodies.get(request)) : undefined
}

/**
 * Exposes the body as a stream that reads only on demand. `drop` discards the rest of the body; without that, the next
 * request on the same connection would hang.
 */
function createBodyStream(request: NodeRequest): {
  readonly stream: ReadableStream<Uint8Array>
  readonly drop: () => void
} {
  let isListening = false
  let isDropped = false
  const drop = (): void => {
    isDropped = true
    request.resume()
  }

  const listen = (controller: ReadableStreamDefaultController<Uint8Array>): void => {
    isListening = true
    request.on('data', (chunk: Uint8Array) => {
      if (isDropped) return
      controller.enqueue(chunk)
      request.pause()
    })
    request.on('end', () => {
      if (!isDropped) controller.close()
    })
    request.on('error', (error) => {
      if (!isDropped) controller.error(error)
    })
  }

  const stream = new ReadableStream<Uint8Array>(
    {
      pull(controller) {
        if (!isListening) listen(controller)
        request.resume()
      },
      cancel: drop,
    },
    { highWaterMark: 0 },
  )
  return { stream, drop }
}
