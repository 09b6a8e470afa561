/** HTTP plumbing that the routes of a checkout and the inbox share. */
import { readLimitedBody } from '../core/transport/response.ts'
import type { Bytes } from '../core/transport/response.ts'

export type BodyLimit = '4 MiB' | '1 MB' | '100 kB'
const BODY_LIMITS: Readonly<Record<BodyLimit, number>> = { '4 MiB': 4 * 2 ** 20, '1 MB': 1_000_000, '100 kB': 100_000 }

/** Ends the handling of a request with an error response. */
export class HttpError extends Error {
  readonly status: number
  readonly code: string

  constructor(status: number, code: string, message: string, options?: ErrorOptions) {
    super(message, options)
    this.status = status
    this.code = code
  }
}

type HeaderFields = Readonly<Record<string, string>>

const ERROR_HEADERS: Readonly<Record<number, HeaderFields>> = {
  409: { 'retry-after': '1' },
  // The rest of the body is never read, so the connection cannot be reused.
  413: { connection: 'close' },
  503: { 'retry-after': '1' },
}

export function jsonResponse(status: number, json: string, headers?: HeaderFields): Response {
  return new Response(json, {
    status,
    headers: { 'content-type': 'application/json', 'cache-control': 'no-store', ...headers },
  })
}

export function errorJson(code: string, message: string): string {
  return JSON.stringify({ error: { code, message } })
}

export function errorResponse(status: number, code: string, message: string, headers?: HeaderFields): Response {
  return jsonResponse(status, errorJson(code, message), headers ?? ERROR_HEADERS[status])
}

/**
 * Reads the body of a request, up to a limit.
 *
 * @param advice how to fix a body that other middleware has already read
 * @throws {HttpError} the body is too long, incomplete or already read
 */
export async function readBody(request: Request, advice: string, limit: BodyLimit = '4 MiB'): Promise<Bytes> {
  const maxBytes = BODY_LIMITS[limit]
  if (request.bodyUsed)
    throw new HttpError(500, 'body-already-read', `The body of this request was already read.${advice}`)
  const length = Number(request.headers.get('content-length') ?? Number.NaN)
  const read = async (): Promise<Bytes> =>
    // If `Content-Length` is within the limit, read the body in one call, which takes half the time of a stream. The
    // HTTP server enforces the declared length.
    length <= maxBytes
      ? new Uint8Array(await request.arrayBuffer())
      : await readLimitedBody(new Response(request.body), maxBytes)
  const bytes = length > maxBytes ? undefined : await read().catch(() => undefined)
  if (bytes && bytes.length <= maxBytes) return bytes
  throw new HttpError(413, 'body-too-long', `The body is longer than ${limit} or incomplete.`)
}
