/** Reads the error in a response, and detects whether it is about the idempotency key or a duplicate write. */
import { isJsonObject } from '../model/json.ts'
import type { JsonObject } from '../model/json.ts'
import { findCodes, findMessages } from './framework-errors.ts'
import { getMediaType, readJsonBody } from './json-body.ts'
import type { ResponseText } from './json-body.ts'

export interface ReceivedError {
  readonly code?: string
  readonly message?: string
  /**
   * Set if the error concerns an earlier request: the key was used with other parameters (`mismatch`), a request with
   * this key is still running (`in-progress`), or the server already has the write (`existing`). With `maybe-existing`,
   * the error says that something already exists, which may or may not be this write.
   */
  readonly about: 'mismatch' | 'in-progress' | 'existing' | 'maybe-existing' | undefined
  readonly reply: JsonObject
}

/** Reads a JSON body with `error`, problem details (RFC 9457), or the `describedby` link of a 400 or 422. */
export function readError(reply: ResponseText): ReceivedError | undefined {
  const { status } = reply
  const json = readJsonBody(reply)
  const { error, type, title, code } = json ?? {}
  const isProblem =
    getMediaType(reply) === 'application/problem+json' || (typeof type === 'string' && typeof title === 'string')
  if (json && isProblem) return toReceivedError(status, json, [code, type], json['detail'] ?? title)
  if (json && isJsonObject(error))
    return toReceivedError(status, json, [error['code'], error['type'], error['status']], error['message'])
  if (json && typeof error === 'string' && error !== '')
    return toReceivedError(status, json, [code, error], json['message'] ?? json['error_description'])
  // Idempotency-Key draft 09 allows a `Link` header in place of the `type` of problem details.
  const link = /<([^>]+)>[^,]*\bdescribedby\b/i.exec(reply.headers['link'] ?? '')
  return link && (status === 400 || status === 422)
    ? toReceivedError(status, json ?? {}, [link[1]], undefined)
    : undefined
}

/**
 * Reads a JSON body that `readError` does not recognize, such as a web framework's default error. Only 400, 402, 409
 * and 422 are read, because other statuses may not come from the billing API: a 404 may come from the router.
 */
export function readFrameworkError(reply: ResponseText): ReceivedError | undefined {
  const { status } = reply
  const json = [400, 402, 409, 422].includes(status) && readJsonBody(reply)
  if (!json) return undefined

  const codes = findCodes(json)
  const messages = findMessages(json)
  const error = toReceivedError(status, json, codes, messages[0])
  const phrases = [...codes, ...messages].map(normalizePhrase)
  const duplicates = phrases.filter((phrase) => mentionsDuplicate(phrase, status))

  // A 409 is retried, which is safe whatever its message says. Many other framework errors have no code, so check their
  // messages too. Classify an error about the idempotency key as if it were a 422, the strictest case: another request
  // that used the key may have succeeded.
  const aboutKey =
    status === 409
      ? codes.map((code) => classifyKeyError(code, status)).find(Boolean)
      : (phrases.map((phrase) => classifyKeyError(phrase, duplicates.includes(phrase) ? 400 : 422)).find(Boolean) ??
        (phrases.some((phrase) => /request\w{0,40}_in_?progress/.test(phrase)) ? 'in-progress' : undefined))
  if (aboutKey || duplicates.length === 0) return { ...error, about: aboutKey }

  // A validator says "already exists" about any unique field. So trust only a top-level code, and only if the body
  // blames no field and no other object.
  const isProven =
    !/"(errors|field|loc|param)":/.test(reply.body) &&
    findCodes({ ...json, detail: null }).some(
      (code) => !/\s/.test(code) && isAlreadyExistsError(normalizePhrase(code)),
    ) &&
    duplicates.every((phrase) => isAlreadyExistsError(phrase) && !/charge|payment|_with_/.test(phrase))
  return { ...error, about: isProven ? 'existing' : 'maybe-existing' }
}

/**
 * Whether one of the error's messages says that the write with this key exists, and nothing else: "Event <key> already
 * exists", or "An event already exists with identifier <key>." A key elsewhere in the text may be a mere echo, as in
 * "Cannot add <key>: payment already received".
 */
export function confirmsWrite({ message = '', reply }: ReceivedError, key: string): boolean {
  return [message, ...findMessages(reply)].some((text) => {
    // Drop the label of a field. `KEY` cannot come from the server, because the rest is in lower case.
    const parts = text.replace(/^[\w.]+: /, '').split(key)
    const words: string[] =
      parts
        .map((part) => part.toLowerCase())
        .join('KEY')
        .match(/[\w-]+/g) ?? []
    return words.includes('KEY') && WRITE_EXISTS.test(words.join('_'))
  })
}

function toReceivedError(
  status: number,
  reply: JsonObject,
  codes: readonly unknown[],
  message: unknown,
): ReceivedError {
  const words = codes.filter((code): code is string => typeof code === 'string' && code !== '')
  const [code] = words
  const phrase = normalizePhrase([message, reply['error']].find((text) => typeof text === 'string') ?? '')
  return {
    ...(code === undefined ? {} : { code }),
    ...(typeof message === 'string' ? { message } : {}),
    // Check the error's `code` before its `type`, because it is more specific. Fall back to the message, because Stripe
    // may report a duplicate event without a code.
    about:
      words.map((word) => classifyKeyError(word, status)).find((about) => about !== undefined) ??
      ([...words.map(normalizeLastSegment), normalizePhrase(String(message))].some(isAlreadyExistsError)
        ? 'existing'
        : mentionsDuplicate(phrase, status) && MENTIONS_WRITE.test(phrase)
          ? 'maybe-existing'
          : undefined),
    reply,
  }
}

/**
 * Detects from an error code or a problem `type` URL whether the key was used with other parameters
 * (`idempotency_key_reused`, `https://…/idempotency-key-mismatch`) or is still in use (`idempotency_key_in_use`). The
 * URL's host is ignored, and only its last segment decides between the two.
 */
function classifyKeyError(code: string, status: number): 'mismatch' | 'in-progress' | undefined {
  const words = normalizeLastSegment(code)
  if (/(^|_)(parameters?|request|payload|body)_mismatch(_|$)/.test(words)) return 'mismatch'
  if (words.includes('idempoten')) {
    if (/reuse|mismatch|different|already_?used|used_?with|idempotency_error/.test(words)) return 'mismatch'
    if (/in_?use|in_?progress|in_?flight|concurrent|processing|outstanding/.test(words)) return 'in-progress'
    // In a 409, "conflict" may mean "other parameters" or "still in progress". Do not report a mismatch then, because
    // retrying with the same key is safe in both cases.
    if (status !== 409 && words.includes('conflict')) return 'mismatch'
  }
  // The IETF Idempotency-Key draft uses 422 only for a key that was reused with other parameters, so a 422 that
  // mentions the key counts as a mismatch. The exception is a missing or malformed key, which is an ordinary rejection.
  const isOfKey =
    normalizePhrase(stripOrigin(code)).includes('idempoten') &&
    !/missing|required|invalid|malformed|too_?long|length/.test(words)
  return status === 422 && isOfKey ? 'mismatch' : undefined
}

/** Nouns that refer to the write itself. "Customer already exists" does not mean that the write was applied. */
const WRITE_NOUNS =
  '(charge|entity|entry|event|identifier|item|object|operation|payment|record|resource|transaction|usage|value)'
const EXISTS_VERBS = '(exists?|ingested|processed|received|recorded)'
const ALREADY_EXISTS = new RegExp(
  `(^|${WRITE_NOUNS}(_?id)?(_with_[a-z_]{1,60}|_was)?_?)already_?${EXISTS_VERBS}` +
    `|^duplicated?(_?(meter_?|usage_?)?${WRITE_NOUNS}(_?id)?_?)?$`,
)
const MENTIONS_DUPLICATE = new RegExp(`already_?(been_)?${EXISTS_VERBS}|^duplicated?(_?$|_?(meter_?)?${WRITE_NOUNS})`)
const MENTIONS_WRITE = new RegExp(`${WRITE_NOUNS}|key|_id_`)

const KEY_CLAUSE = '((_(with|for|under|the|this|event|transaction|idempotency|id|identifier|key))*_KEY)?'
/**
 * A whole message whose subject is the write. A payment is that subject only if the key follows it: to a usage event,
 * "payment already received" is about the invoice.
 */
const WRITE_EXISTS = new RegExp(
  `^(?!.*(charge|payment)_(has_|was_)?already)((an?|the|this)_)?(meter_|usage_)?${WRITE_NOUNS}${KEY_CLAUSE}` +
    `_(has_|was_)?already_(been_)?${EXISTS_VERBS}${KEY_CLAUSE}$`,
)

/** Whether a phrase says that anything already exists. In a 409, a request or key that exists is still in progress. */
function mentionsDuplicate(phrase: string, status: number): boolean {
  return (
    MENTIONS_DUPLICATE.test(phrase) &&
    !(status === 409 && /idempoten|request|progress|processing|flight|running|retry|again/.test(phrase))
  )
}

/**
 * Whether a code or a message says that the write exists: `resource_already_exists`, `ALREADY_EXISTS`,
 * `duplicate_event`, "An event already exists with identifier …". Errors about an idempotency key do not count: the
 * first request may still be running.
 */
function isAlreadyExistsError(words: string): boolean {
  return !words.includes('idempoten') && ALREADY_EXISTS.test(words)
}

function stripOrigin(code: string): string {
  return code.replace(/^[a-z][a-z\d+.-]*:\/\/[^/]*/i, '')
}

function normalizeLastSegment(code: string): string {
  const parts = stripOrigin(code).split(/[/#]/)
  return normalizePhrase(parts.findLast((part) => part !== '') ?? '')
}

function normalizePhrase(text: string): string {
  return text.toLowerCase().replaceAll(/[^a-z]+/g, '_')
}
