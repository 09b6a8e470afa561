/** Starts a web application against the fake Stripe, and checks its billing routes over HTTP. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import type { Stripe } from 'billonce/testing/stripe'
import { expect, vi } from 'vitest'

/**
 * Runs Node with these arguments, and resolves once it accepts requests at `url`. An app that has child processes needs
 * the `signal` SIGTERM, so that it can end them.
 */
export async function startApp(
  args: readonly string[],
  {
    url,
    signal = 'SIGKILL',
    ...options
  }: { url: string; cwd: string; env: NodeJS.ProcessEnv; signal?: NodeJS.Signals },
): Promise<AsyncDisposable> {
  const child = spawn(process.execPath, args, { ...options, stdio: ['ignore', 'ignore', 'inherit'] })
  const exited = once(child, 'exit')
  const stop = async (): Promise<void> => {
    child.kill(signal)
    await exited
  }
  try {
    await vi.waitFor(async () => child.exitCode ?? (await fetch(url)).status, { timeout: 55_000, interval: 100 })
    expect(child.exitCode).toBeNull()
  } catch (error) {
    await stop()
    throw error
  }
  return { [Symbol.asyncDispose]: stop }
}

/**
 * Sends a charge twice, a state request, a webhook with and without a valid signature, and a CORS preflight. The order
 * costs 48 euros.
 */
export async function expectBillingRoutes(url: string, stripe: Stripe): Promise<void> {
  const operationId = 'order-1'
  const cookie = 'user=anna'
  const charge = {
    method: 'POST',
    headers: { cookie, 'content-type': 'application/json', 'idempotency-key': 'key-1' },
    body: JSON.stringify({ operationId, amount: 4800, currency: 'eur', paymentMethod: stripe.token('pm_card_visa') }),
  }
  const before = stripe.ledger.charges.length
  const paid = { id: operationId, status: 'succeeded', amount: 4800 }
  expect(await (await fetch(`${url}/billing/charges`, charge)).json()).toMatchObject(paid)
  expect(await (await fetch(`${url}/billing/charges`, charge)).json()).toMatchObject(paid)
  const state = await fetch(`${url}/billing/charges/${operationId}?try=1`, { headers: { cookie } })
  expect(await state.json()).toMatchObject(paid)
  expect(state.headers.get('cache-control')).toBe('no-store')
  expect(stripe.ledger.charges).toHaveLength(before + 1)

  const event = stripe.events.findLast(({ type }) => type === 'payment_intent.succeeded')!
  const webhook = await stripe.webhook(event, { url: `${url}/billing/webhook` })
  const body = await webhook.clone().text()
  expect(await (await fetch(webhook)).json()).toEqual({ received: true })
  // This is the same JSON in other bytes, so a framework that parses and serializes the body would pass it.
  const changed = await fetch(webhook.url, { method: 'POST', headers: webhook.headers, body: `${body} ` })
  expect(changed.status).toBe(400)

  // The preflight has to reach billonce, which rejects this origin. A framework's own response would have no such code.
  const preflight = await fetch(`${url}/billing/charges`, { method: 'OPTIONS', headers: { origin: 'https://a.test' } })
  expect(await preflight.json()).toMatchObject({ error: { code: 'wrong-method' } })
}
