/** Explains to the developer why an attempt had no usable response. Hints end up in logs, so they never quote a body. */
import type { Attempt } from '../model/entry.ts'
import type { BodyFault, HttpReply } from '../model/reply.ts'
import { hasJsonContentType, readJsonBody } from './json-body.ts'

const BODY_FAULTS: Readonly<Record<BodyFault, string>> = {
  empty: 'is empty',
  'content-type': 'is not labelled as JSON (Content-Type)',
  'no-object': 'is not a JSON object',
  'no-id': 'has no id',
}

/**
 * Finds out why the body of a 2xx response is not a valid receipt. Returns `undefined` if none of the common causes
 * applies.
 */
export function findBodyFault(reply: HttpReply): BodyFault | undefined {
  if (reply.body === '') return 'empty'
  if (!hasJsonContentType(reply)) return 'content-type'
  const json = readJsonBody(reply)
  if (!json) return 'no-object'
  return json['id'] ? undefined : 'no-id'
}

/** The likely cause of a failed attempt, if its record shows one. */
export function explainAttempt({ bodyFault, networkCode, status, why }: Partial<Attempt> = {}): string | undefined {
  if (why === 'redirect') {
    return `The response was a redirect${status ? ` (${status})` : ''}, which is never followed: check baseUrl.`
  }
  if (networkCode === 'REPLY_TOO_LONG') return 'The last response was larger than 4 MiB.'
  if (networkCode) return `The last attempt got no response: ${networkCode}.`
  if (why === 'undecodable') return 'The last response was not valid UTF-8.'
  if (bodyFault) return `The last response (${status}) is not a receipt: its body ${BODY_FAULTS[bodyFault]}.`
  return why && status ? `The last response was unclear: ${why} (${status}).` : undefined
}
