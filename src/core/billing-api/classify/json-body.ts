import { parseReceived } from '../../util/parse-json.ts'
import { isJsonObject } from '../../util/json.ts'
import type { JsonObject } from '../../util/json.ts'
import type { HttpReply } from '../../model/response/reply.ts'

/** The parts of a response that are needed to read its body. */
export type ResponseText = Pick<HttpReply, 'status' | 'headers' | 'body'>

/** Parses the body if it is a JSON object with a JSON content type. */
export function readJsonBody(reply: ResponseText): JsonObject | undefined {
  if (!hasJsonContentType(reply)) return undefined
  const json = parseReceived(reply.body)
  return isJsonObject(json) ? json : undefined
}

export function hasJsonContentType(reply: ResponseText): boolean {
  const type = getMediaType(reply)
  return type === 'application/json' || type.endsWith('+json')
}

export function getMediaType(reply: ResponseText): string {
  return (reply.headers['content-type'] ?? '').split(';')[0]?.trim().toLowerCase() ?? ''
}
