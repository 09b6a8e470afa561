/**
 * The rules that depend on the wording of an error. error-body.ts finds the strings to which they apply.
 *
 * Most patterns are matched against a normalized phrase, in which "Key reused!" has become `key_reused_`.
 */

/**
 * What an error's messages say about the idempotency key: a request with it is `in-progress`, it was used with another
 * body (`mismatch`), or just that it was `used`. `maybe-used` is a weaker guess, which a stored rejection overrules.
 */
export type KeyHint = 'in-progress' | 'mismatch' | 'used' | 'maybe-used'

/**
 * express-idempotency reports a mismatch with this message, which the application's error handler puts into a body of
 * any shape (`idempotencyService` in https://github.com/VilledeMontreal/express-idempotency).
 */
export const KEY_MISUSE = 'Misuse of the idempotency key'

/** "The key" is ours, but "the license key" is not. */
const BARE_KEY = '(^|the_|this_|same_|request_)key_'
/**
 * The words that may stand between a subject and its verb, as in "The request *is still* in progress". No others may,
 * because "The request failed as a refund is running" is a rejection.
 */
const FILLER = '((id|number|is|was|has|been|still|already|currently)_)*'
/** "The original request is …" */
const REQUEST = `^(an?_|the_|this_|original_)*request_${FILLER}`
/** "… in flight", "… being processed", "… still running" */
const RUNNING =
  '((in|mid)_(progress|flight|use_by)|concurrent|being_(processed|used_by)|(is|still|already)_(processing|running))'
/** "… different payload", "… other parameters" */
const OTHER_BODY = '_(different|other)_(payload|body|request|param|input|content)'

/** The first rule that matches any clause decides. A request that is still running must not count as a mismatch. */
const KEY_RULES: readonly (readonly [KeyHint, RegExp])[] = [
  // "The key is being used by another request"
  ['in-progress', new RegExp(`(idempoten|${BARE_KEY}).*${RUNNING}`)],
  // "Concurrent use of an idempotency key"
  ['in-progress', new RegExp(`${RUNNING}.*idempoten`)],
  // "The original request is still running"
  ['in-progress', new RegExp(`${REQUEST}${RUNNING}_?$`)],
  // "The idempotency key is locked", but not "… locked to another amount"
  ['in-progress', new RegExp(`idempotency_key_${FILLER}(locked(?!_to)|held|outstanding)`)],

  // "This idempotency key belongs to a different cart"
  ['mismatch', /idempoten.*(different|mismatch)/],
  // "Key reused with different payload"
  ['mismatch', new RegExp(`(^|_)(key|(request|event|message)_id)_.*used?.*${OTHER_BODY}`)],

  // "Idempotency key conflict"
  ['used', /idempoten.*(re_?use|already|conflict)/],
  // "We have already seen this idempotency key"
  ['used', /already_(seen|used).*idempoten/],
  // "Duplicate request"
  ['used', /^duplicate_request/],
  // "This request ID was already used"
  ['used', new RegExp(`${REQUEST}already_(used|processed)`)],

  // "Your reference has already been used"
  [
    'maybe-used',
    new RegExp(`(${BARE_KEY}|transaction_|operation_|reference_)${FILLER}(already_(been_)?|re|(being_)?mis)used`),
  ],
  // "Key conflict"
  ['maybe-used', new RegExp(`${BARE_KEY}.*(${OTHER_BODY}|mismatch|conflict)`)],
]

/**
 * Remarks that a true rejection may add, and that are removed first: "Retry with a new idempotency key", "Please use a
 * different card", "The key can be reused", and "(idempotent replay)".
 */
const IGNORED_REMARKS =
  /(new|fresh|different|another)_(unique_)?(idempoten|key).*|_(try|use)_a_different.*|.*(can|may)_be_reused(?!.*only).*|idempotent_replay(ed)?_?$/
/** "Your card was declined", "Insufficient credits" */
const DECLINE = /card_(was_)?declined|insufficient/
/** "The idempotency key is too long" or "… must be a UUID", but not "… must be unique" or "… belongs to …". */
const MALFORMED_KEY =
  /missing|require|valid|malformed|unknown|contain|format|_long|short|length|empty|send|provide_|should|must(?!.*(unique$|use|match))/
/** "Duplicate idempotency key" */
const REUSE_BEFORE_KEY = /(reuse|duplicate).*idempoten/

/**
 * "Duplicate order", "Replay detected", "Token used for a different amount", "That key is already taken". In a 409, a
 * wrong guess only ends the retries sooner. But it must not match a locked account, or used-up credits.
 */
const SUGGESTS_REPEAT = /dupli|replay_|used_(for|with)_.*different|key_is_already/

/** Picks the lines of a text or HTML page that are worth reading, such as "Error: Key reused". */
export const MENTIONS_KEY_OR_DUPLICATE: RegExp = /key|dupli/i

/** Guesses from an error's messages whether an earlier request has used `key`. */
export function classifyMessages(all: readonly string[], status: number, key: string): KeyHint | undefined {
  /** These bound the time that the patterns take on a long body. */
  const MAX_MESSAGES = 20
  const MAX_LENGTH = 400
  const messages = all.slice(0, MAX_MESSAGES).map((message) => message.slice(0, MAX_LENGTH))

  // Commas and colons end a clause too, except for the colon in "Idempotency key: <key> was already used".
  const clauses = messages.flatMap((message) =>
    splitSentences(message.replace(`: ${key}`, '').replaceAll(/[,:] /g, '\n')),
  )
  const hasClause = (rule: RegExp): boolean => clauses.some((clause) => rule.test(clause))
  const [hint] = KEY_RULES.find(([, rule]) => hasClause(rule)) ?? []
  if (hint !== 'mismatch' && hasClause(DECLINE)) return undefined
  if (hint) return hint

  // After the code `idempotency_key_missing`, a message such as "This write needs an Idempotency-Key" is not about reuse.
  if (clauses.some((clause) => clause.includes('idempoten') && clause.includes('missing'))) return undefined

  // Most languages keep the word "idempotency". We always send a key, so an error that begins by naming it is probably
  // about its reuse. The exception is a message that quotes the key, which may only say which write was rejected.
  const isAboutKey = messages.some((message) => {
    const [first = ''] = splitSentences(message)
    if (REUSE_BEFORE_KEY.test(first)) return true
    return first.includes('idempoten') && !MALFORMED_KEY.test(first) && !message.includes(key)
  })
  if (isAboutKey) return status === 409 ? 'used' : 'maybe-used'
  return status === 409 && hasClause(SUGGESTS_REPEAT) ? 'maybe-used' : undefined
}

/** Drops URLs and asides, and splits camel case: "KeyReused. Stop" gives `key_reused` and `stop`. */
function splitSentences(message: string): string[] {
  const text = message.replaceAll(/([a-z])([A-Z])/g, '$1 $2')
  return text.split(/[.;!]\s|\n|https?:\S*/).map((sentence) => normalizePhrase(sentence).replace(IGNORED_REMARKS, ''))
}

/**
 * Detects from an error code or a problem `type` URL whether the key was used with other parameters
 * (`idempotency_key_reused`, `https://…/idempotency-key-mismatch`) or is still in use (`idempotency_key_in_use`). The
 * URL's host is ignored, and only its last segment decides between the two.
 */
export function classifyKeyError(code: string, status: number): 'mismatch' | 'in-progress' | undefined {
  const words = normalizeLastSegment(code)
  // `payload_mismatch`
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
/** `resource_already_exists`, `duplicate_event` */
const ALREADY_EXISTS = new RegExp(
  `(^|${WRITE_NOUNS}(_?id)?(_with_[a-z_]{1,60}|_was)?_?)already_?${EXISTS_VERBS}` +
    `|^duplicated?(_?(meter_?|usage_?)?${WRITE_NOUNS}(_?id)?_?)?$`,
)
/** "This email already exists", "Duplicate entry for column" */
const MENTIONS_DUPLICATE = new RegExp(`already_?(been_)?${EXISTS_VERBS}|^duplicated?(_?$|_?(meter_?)?${WRITE_NOUNS})`)
/** "This event …", "That ID is …" */
export const MENTIONS_WRITE: RegExp = new RegExp(`${WRITE_NOUNS}|key|_id_`)
/** "Payment already received", "An event with this name already exists" */
export const MENTIONS_PAYMENT_OR_FIELD: RegExp = /charge|payment|_with_/
/** "Customer record already exists". It is matched against the raw text, to spare "Customer 7: record already exists". */
export const CUSTOMER_EXISTS: RegExp =
  /^((an?|the|this) )?(account|customer|subscription|user)([ _-]?(entity|object|record|resource))?[ _-]?already[ _-]?exist/i
/** "A request for this order is in progress" */
export const REQUEST_IN_PROGRESS: RegExp = /request\w{0,40}_in_?progress/

/** "… with the identifier KEY", where `KEY` has replaced the write's own key. */
const KEY_CLAUSE = '((_(with|for|under|the|this|event|transaction|idempotency|id|identifier|key))*_KEY)?'
/**
 * A whole message whose subject is the write, such as "Event KEY has already been recorded". A payment is that subject
 * only if the key follows it: to a usage event, "payment already received" is about the invoice.
 */
export const WRITE_EXISTS: RegExp = new RegExp(
  `^(?!.*(charge|payment)_(has_|was_)?already)((an?|the|this)_)?(meter_|usage_)?${WRITE_NOUNS}${KEY_CLAUSE}` +
    `_(has_|was_)?already_(been_)?${EXISTS_VERBS}${KEY_CLAUSE}$`,
)

/** Whether a phrase says that anything already exists. In a 409, a request or key that exists is still in progress. */
export function mentionsDuplicate(phrase: string, status: number): boolean {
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
export function isAlreadyExistsError(words: string): boolean {
  // "Identity" must not match as "entity".
  return !words.includes('idempoten') && ALREADY_EXISTS.test(words.replace(/identity(?=_with_|_?already)/, 'id'))
}

function stripOrigin(code: string): string {
  return code.replace(/^[a-z][a-z\d+.-]*:\/\/[^/]*/i, '')
}

export function normalizeLastSegment(code: string): string {
  const parts = stripOrigin(code).split(/[/#]/)
  return normalizePhrase(parts.findLast((part) => part !== '') ?? '')
}

export function normalizePhrase(text: string): string {
  return text.toLowerCase().replaceAll(/[^a-z]+/g, '_')
}
