/** Gives a fake provider what a real one has: a page on which the customer pays, and webhooks over HTTP. */
import type { FakePaymentProvider } from 'billonce/testing'
import express from 'express'
import { renderProviderPage } from './views.ts'
import type { Flow, Price, ProviderStatus } from './views.ts'

interface SandboxOptions {
  readonly flow: Flow
  readonly price: Price
  /** Where the router is mounted. */
  readonly url: string
  readonly webhookUrl: string
}

interface Payment {
  readonly orderId: string
  readonly expiresAtMs: number
  status: ProviderStatus
}

/** How long Checkout.com keeps a 3-D Secure challenge open. */
const CHALLENGE_MS = 15 * 60_000

export function createSandbox(provider: FakePaymentProvider, { flow, price, url, webhookUrl }: SandboxOptions) {
  /** The payments that have a page, by their ID. An order has at most one that is open, which is its latest. */
  const payments = new Map<string, Payment>()

  const fail = (payment: Payment, status: 'failed' | 'expired'): void => {
    provider.fail(payment.orderId)
    payment.status = status
  }
  const expireChallenges = (): void => {
    for (const payment of payments.values()) {
      if (payment.status === 'open' && Date.now() >= payment.expiresAtMs) fail(payment, 'expired')
    }
  }

  /** The fake's payment links lead nowhere, so this points them at the page below. */
  const fetchWithLinks: typeof fetch = async (input, init) => {
    expireChallenges()
    const response = await provider.fetch(input, init)
    if (!response.ok) return response

    const payment = await response.json()
    const link = payment._links.checkout ?? payment._links.redirect
    if (link) {
      const orderId = payment.reference ?? payment.metadata.order_id
      const expiresAtMs = flow === 'card' ? Date.now() + CHALLENGE_MS : Infinity
      if (!payments.has(payment.id)) payments.set(payment.id, { orderId, expiresAtMs, status: 'open' })
      link.href = `${url}/provider/${payment.id}`
    }
    return Response.json(payment, { status: response.status })
  }

  const router = express.Router()
  router.all('/provider/:id', express.urlencoded(), async (req, res) => {
    expireChallenges()
    const payment = payments.get(req.params.id)
    if (!payment) return res.sendStatus(404)
    if (req.method !== 'POST') return res.send(renderProviderPage(flow, payment.orderId, price, payment.status))

    // A tab may still show the form of a payment that has ended. It must not decide the order's next payment.
    if (payment.status !== 'open') return res.redirect(303, req.originalUrl)

    if (req.body?.fail) {
      fail(payment, 'failed')
    } else {
      const event = provider.pay(payment.orderId)
      payment.status = 'paid'
      if (!req.body?.loseWebhook) await sendWebhook(event, webhookUrl)
    }
    return res.redirect(303, req.originalUrl)
  })
  return { router, fetch: fetchWithLinks }
}

async function sendWebhook(event: Request, url: string): Promise<void> {
  await fetch(url + new URL(event.url).search, { method: 'POST', headers: event.headers, body: await event.text() })
}
