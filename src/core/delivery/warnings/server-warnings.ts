/** The warnings about the set-up that only a server gets. setup-warnings.ts says when they are logged. */
import type { Attempt, JournalEntry } from '../../model/entry/entry.ts'
import { mayGoOn } from '../../model/entry/proof.ts'
import { warnOnce } from '../../util/warn-once.ts'
import { OLD_URL_STAYS, RUN_ALERTS, SEE_MANUAL } from './warning.ts'
import type { EndedAttempt, Warning } from './warning.ts'

/** https://nodejs.org/api/tls.html#x509-certificate-error-codes */
const UNTRUSTED_CERTIFICATE_CODE = /SELF_SIGNED_CERT|^UNABLE_TO_(GET_ISSUER_CERT|VERIFY_LEAF_SIGNATURE)/
const WRONG_SERVER_CODE = /^(ECONNREFUSED|ENOTFOUND|EPROTO)$|^(ERR_SSL|ERR_TLS|CERT)_/

export function warnOfUnknown(entry: JournalEntry & { state: 'unknown' }): void {
  const isAcknowledged = entry.notes?.acknowledged?.some(({ reason }) => reason === 'unknown')
  // A look-up usually settles `already-exists` at once.
  if (isAcknowledged || entry.reason === 'already-exists') return

  const next = mayGoOn(entry) ? 'is sent again only if the search proves that it had no effect' : 'will not be retried'
  warnOnce(`a background write has ended as unknown (${entry.reason}), and ${next}. ${RUN_ALERTS}`)
}

export function findCredentialsWarning({ entry, hasFixedCredentials }: EndedAttempt): Warning | undefined {
  const message =
    'the server rejected credentials (401 or 403). Check the API key and its permissions, then call start() or resume() to send the waiting writes.'
  if (!isUnauthorized(entry.attempts.at(-1))) return undefined
  if (hasFixedCredentials) return { when: 'always', message }

  // A function learns of an expired token from `previousStatus`, so each write may get one 401 before it is renewed.
  return isUnauthorized(entry.attempts.at(-2)) ? { when: 'new-client', message } : undefined
}

function isUnauthorized({ status, why }: Partial<Attempt> = {}): boolean {
  return why === 'unauthorized' && (status === 401 || status === 403)
}

/** The rules for an attempt without a clear result. */
export function findServerWarning({ entry, explain, hasCall, response }: EndedAttempt): Warning | undefined {
  const { bodyFault, networkCode = '', status, why } = entry.attempts.at(-1) ?? {}
  if (why === 'server-error') return undefined

  if (UNTRUSTED_CERTIFICATE_CODE.test(networkCode)) {
    const message = `the server's TLS certificate is not trusted (${networkCode}). If its issuer is your own, trust it with NODE_EXTRA_CA_CERTS, and restart.`
    return { when: 'new-client', message }
  }

  if (WRONG_SERVER_CODE.test(networkCode)) return toWrongServerWarning(`no response (${networkCode})`)
  if (response.kind === 'lost' || response.status >= 500) return undefined
  if (response.isRedirect) return toWrongServerWarning('a redirect, which is never followed')
  if (response.body.trimStart().startsWith('<')) return toWrongServerWarning('an HTML page')

  // A 202, or JSON without an ID that is retried, can mean that the server is still working.
  const isOwnFormat = bodyFault && bodyFault !== 'no-id' && status !== 202
  if (!isOwnFormat || hasCall) return undefined
  return { when: 'new-endpoint', message: `a background write is unknown. ${explain()} ${SEE_MANUAL}` }
}

function toWrongServerWarning(received: string): Warning {
  const message = `a write got ${received}. Check the scheme, host and port of baseUrl, and that the billing API runs there. ${OLD_URL_STAYS} ${SEE_MANUAL}`
  return { when: 'new-endpoint', message }
}
