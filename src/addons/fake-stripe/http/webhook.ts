/** Builds a webhook request like Stripe's: the event as JSON, with a signature over the timestamp and the body. */
import type { StripeEvent } from '../payments/payments.ts'

/** The URL, timestamp and signing secret of a webhook. */
export interface WebhookOptions {
  /** The URL of your handler. @default `https://shop.example/webhook` */
  readonly url?: string
  /** The secret for the signature. Use another one to test a forged webhook. @default the fake's `webhookSecret` */
  readonly secret?: string
  /** The time of the signature, in milliseconds since the Unix epoch. @default now, on the fake's clock */
  readonly signedAtMs?: number
  /** Sends a thin event, which has the ID of its object instead of a snapshot. @default false */
  readonly thin?: boolean
}

/** @see https://docs.stripe.com/webhooks#verify-manually */
export async function signWebhook(event: StripeEvent, options: Required<WebhookOptions>): Promise<Request> {
  const body = JSON.stringify(options.thin ? toThinEvent(event) : event, null, 2)
  const time = Math.floor(options.signedAtMs / 1000)
  const encoder = new TextEncoder()
  const algorithm = { name: 'HMAC', hash: 'SHA-256' }
  const key = await crypto.subtle.importKey('raw', encoder.encode(options.secret), algorithm, false, ['sign'])
  const signature = new Uint8Array(await crypto.subtle.sign('HMAC', key, encoder.encode(`${time}.${body}`)))
  const hex = [...signature].map((byte) => byte.toString(16).padStart(2, '0')).join('')
  return new Request(options.url, {
    method: 'POST',
    headers: { 'content-type': 'application/json; charset=utf-8', 'stripe-signature': `t=${time},v1=${hex}` },
    body,
  })
}

/** @see https://docs.stripe.com/event-destinations#thin-events */
function toThinEvent({ id, account, created, data, request, type }: StripeEvent): object {
  const [objectId, objectType] = [String(data.object['id']), String(data.object['object'])]
  return {
    id: `${id}_thin`,
    object: 'v2.core.event',
    ...(account !== undefined && { context: account }),
    created: new Date(created * 1000).toISOString(),
    livemode: false,
    reason: request && { type: 'request', request },
    related_object: { id: objectId, type: objectType, url: `/v1/${objectType.replace('.', '/')}s/${objectId}` },
    snapshot_event: id,
    type: `v1.${type}`,
  }
}
