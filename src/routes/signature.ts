/**
 * Verifies Stripe's webhook signatures: a hex HMAC-SHA256 of `{t}.{body}`, keyed with the whole secret string
 * (https://docs.stripe.com/webhooks#verify-manually). The age check and the error messages also serve other senders.
 */

import type { Bytes } from '../core/transport/response.ts'
import { readSecret } from '../core/util/secrets.ts'

/** Validates one signing secret, or a list of them if several Stripe endpoints share a URL. */
export function readSigningSecrets(value: unknown, field: string): readonly string[] {
  return [value]
    .flat()
    .map((candidate) => readSecret(candidate, field, /^whsec_./, "the endpoint's signing secret from Stripe, whsec_…"))
}

/** Senders sign every redelivery anew, so a signature that is older than this indicates a replay attack. */
const MAX_SIGNATURE_AGE_MS = 300_000

/**
 * Verifies `Stripe-Signature: t=…,v1=…[,v1=…]` against the raw body.
 *
 * @returns why the signature is rejected, or `undefined` if it is valid
 */
export async function checkStripeSignature(
  body: string,
  header: string | null,
  secrets: readonly string[],
  nowMs: number,
): Promise<{ readonly code: 'missing' | 'wrong' | 'too-old'; readonly why?: string } | undefined> {
  const items = (header ?? '').split(',').map((item) => item.trim().split('='))
  const time = items.find(([name]) => name === 't')?.[1]
  // During secret rotation, the header has one signature for each secret.
  const signatures = items.filter(([name]) => name === 'v1').map(([, value = '']) => value)
  if (time === undefined || !/^\d{1,12}$/.test(time) || signatures.length === 0)
    return { code: 'missing', why: describeMissingHeader('Stripe-Signature') }

  const encoder = new TextEncoder()
  const keys = secrets.map((secret) => encoder.encode(secret))
  if (!(await isSigned(encoder.encode(`${time}.${body}`), keys, signatures.map(decodeHex)))) return { code: 'wrong' }

  // Like Stripe's SDK, accept a timestamp in the future.
  const why = checkSignatureAge(Math.max(0, nowMs - Number(time) * 1000))
  return why === undefined ? undefined : { code: 'too-old', why }
}

/**
 * Whether one of the signatures is the HMAC-SHA256 of `signed` with one of the keys. It hashes once for each key, because
 * anyone can send thousands of signatures, and WebCrypto copies the body for each call.
 */
export async function isSigned(signed: Bytes, keys: readonly Bytes[], signatures: readonly Bytes[]): Promise<boolean> {
  for (const bytes of keys) {
    const key = await crypto.subtle.importKey('raw', bytes, { name: 'HMAC', hash: 'SHA-256' }, false, ['sign'])
    const expected = new Uint8Array(await crypto.subtle.sign('HMAC', key, signed))
    if (signatures.some((signature) => isSameSecret(expected, signature))) return true
  }
  return false
}

/** Takes the same time wherever the two differ. WebCrypto has no such comparison. */
export function isSameSecret(secret: Uint8Array, given: Uint8Array): boolean {
  return secret.reduce((bits, byte, index) => bits | (byte ^ (given[index] ?? 0)), secret.length ^ given.length) === 0
}

/** The error message for a webhook without a usable signature header. */
export function describeMissingHeader(name: string): string {
  return `The ${name} header is missing or malformed. Check that the sender signs its webhooks, and that no proxy drops the header.`
}

/** The error message for a signature that does not verify. `option` names the secret or key. */
export function describeMismatch(option: string): string {
  return `The signature does not match. Check that \`${option}\` belongs to this endpoint, and that nothing has changed the body.`
}

/** Returns an error message if a valid signature's timestamp is too far from now, otherwise `undefined`. */
export function checkSignatureAge(ageMs: number): string | undefined {
  if (Math.abs(ageMs) <= MAX_SIGNATURE_AGE_MS) return undefined
  const off = `${Math.round(Math.abs(ageMs) / 60_000)} minutes ${ageMs > 0 ? 'ahead of' : 'behind'}`
  return `The signature is valid, but this machine's clock is ${off} its timestamp, and the tolerance is 5 minutes. Correct the clock, unless this is a replay of an old webhook.`
}

function decodeHex(text: string): Uint8Array<ArrayBuffer> {
  if (!/^(?:[\da-f]{2})+$/i.test(text)) return new Uint8Array()
  return Uint8Array.from(text.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16))
}
