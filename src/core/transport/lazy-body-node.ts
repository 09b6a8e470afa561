/**
 * The Node wrapper of lazy-body.ts. It sends writes over HTTP/1.1 (http1.ts). It also holds back responses until the
 * end of the current event loop turn, and then resolves them together. Processing responses in batches takes less CPU
 * than processing each one fully between two socket reads.
 */
import { HTTP1_ONLY, sendPreferringHttp1 } from './http1.ts'
import { isNativeFetch, fetchWithLazyBody as send } from './lazy-body.ts'

/** As in lazy-body.ts, except that Node also sends a request without a body here, and calls `beforeSend` at once. */
export function fetchWithLazyBody(
  runtimeName: string,
  input: string | URL | Request,
  init: RequestInit | undefined,
  beforeSend: () => void,
): Promise<Response> | undefined {
  // Batch only in Node. A test that fakes `setImmediate` can make `scheduler.yield()` hang in Bun, but not in Node.
  if (!runtimeName.startsWith('Node')) return send(runtimeName, input, init, beforeSend)

  const body = init?.body ?? ''
  const isUrl = typeof input === 'string' || input instanceof URL
  // The client passes neither a `Request` nor a dispatcher. Other callers of `fetchInBatches` keep their dispatcher,
  // which a `Request` can hold without showing it.
  if (!isUrl || !init || 'dispatcher' in init || typeof body !== 'string' || !isNativeFetch(globalThis.fetch))
    return send(runtimeName, input, init, beforeSend)?.then(waitForEndOfTurn)

  const shared = findGlobalDispatcher()
  const dispatcher: Dispatcher = {
    dispatch: (options, handler) => shared?.dispatch({ ...options, ...HTTP1_ONLY }, handler),
  }
  const request = { url: input, method: init.method ?? 'GET', hasBody: body !== '', dispatcher: shared }

  const response = sendPreferringHttp1(request, beforeSend, (isHttp1, beforeBody) => {
    const options = isHttp1 ? { ...init, dispatcher } : init
    return send(runtimeName, input, options, beforeBody) ?? globalThis.fetch(input, options)
  })
  return request.hasBody ? response.then(waitForEndOfTurn) : response
}

interface Dispatcher {
  dispatch(options: object, handler: object): unknown
}

/**
 * The dispatcher that Node's `fetch` would use, with the application's proxy and certificates. Another major version of
 * undici may keep it under another symbol (https://github.com/nodejs/undici/blob/v8.14.1/lib/global.js).
 */
function findGlobalDispatcher(): Dispatcher | undefined {
  if (!globalThis.process?.versions['undici']?.startsWith('8.')) return undefined
  return Reflect.get(globalThis, Symbol.for('undici.globalDispatcher.2')) as Dispatcher | undefined
}

/** Resolves at the end of the current event loop turn. Set only while a response is waiting for that. */
let turn: Promise<void> | undefined

async function waitForEndOfTurn(response: Response): Promise<Response> {
  turn ??= globalThis.process?.getBuiltinModule?.('node:timers/promises').scheduler.yield()
  await turn
  turn = undefined
  return response
}
