import { wrapLanguageModel } from 'ai'
import { creditsMiddleware } from 'billonce/ai'
import type { CreditsMiddlewareOptions } from 'billonce/ai'
import type { Credits } from 'billonce/credits'
import { expect } from 'vitest'
import { PRICE } from './models.ts'

/** Opens a new account. `bill` wraps a model so that this account pays for it. */
export async function openAccount(
  credits: Credits,
  granted = 100_000,
  options: Partial<CreditsMiddlewareOptions> = {},
) {
  const account = crypto.randomUUID()
  if (granted > 0) await credits.grant(account, granted, { operationId: 'pack' })
  const calls: Promise<unknown>[] = []
  const errors: unknown[] = []
  const middleware = creditsMiddleware({
    credits,
    account,
    price: PRICE,
    waitUntil: (call) => calls.push(call),
    onError: (error) => errors.push(error),
    ...options,
  })
  const getBalance = () => credits.balance(account)
  /** Waits only for what `waitUntil` was given, as a serverless host does. No hold may be open by then. */
  const getSpent = async (): Promise<number> => {
    await Promise.all(calls)
    const { available, held } = await getBalance()
    expect(held).toBe(0)
    return granted - available
  }
  const bill = (model: Parameters<typeof wrapLanguageModel>[0]['model']) => wrapLanguageModel({ model, middleware })
  return { credits, account, middleware, errors, bill, getBalance, getSpent }
}

export async function readAll<Part>(stream: AsyncIterable<Part>, parts: Part[] = []): Promise<Part[]> {
  for await (const part of stream) parts.push(part)
  return parts
}
