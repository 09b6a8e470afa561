/** A job that pays through `journaledFetch`, as Stripe's SDK would. It marks its order once a call has succeeded. */
import { journaledFetch, stripeApi } from 'billonce/fetch'
import { savedFailure, status } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import { onTestFinished } from 'vitest'
import { DAY_MS, HOUR_MS } from '../../../src/core/util/time.ts'
import { defineRows, openJournalFile, ORDER, travel } from './row.ts'
import type { Step } from './row.ts'

function openJob() {
  const { journal, flags } = openJournalFile()
  const stripe = createStripe()
  const credentials = { authorization: 'Bearer sk_test_1' }
  const retry = { maxAttempts: 1 }
  const { fetch, billing } = journaledFetch({
    api: stripeApi(),
    scope: 'shop/test',
    credentials,
    storedKeys: true,
    journal,
    retry,
    fetch: stripe.fetch,
  })
  onTestFinished(() => billing.close())
  const order = { shipped: 0, isClosed: false }

  async function run(key = ORDER): Promise<void> {
    if (order.shipped > 0 || order.isClosed) return

    const response = await fetch('https://api.stripe.com/v1/payment_intents', {
      method: 'POST',
      headers: { ...credentials, 'idempotency-key': key, 'content-type': 'application/x-www-form-urlencoded' },
      body: 'amount=5000&currency=eur&confirm=true&payment_method=pm_card_visa&return_url=https://shop.test/',
    })
    if (response.ok || (await response.text()).includes('billonce-done')) order.shipped += 1
  }

  return {
    flags,
    stripe,
    order,
    run,
    values: () => ({ id: stripe.ledger.charges[0]?.intent }),
    work: () => billing.resume(),
    rerunJob: () => run(),
    count: () => ({ billed: stripe.ledger.charges.length, shipped: order.shipped }),
  }
}
type Job = ReturnType<typeof openJob>

/** Stripe's events cannot be read either, or billonce would find the result by itself. */
function runDuring(fault: Fault, waitMs = HOUR_MS) {
  return async ({ run, stripe, work }: Job) => {
    stripe.faults.add(status(503, { when: ({ path }) => path.includes('events') }))
    stripe.faults.add(fault)
    await run()
    travel(waitMs)
    await work()
    travel(HOUR_MS)
    stripe.faults.remove(fault)
  }
}

const repeat = ({ run }: Job) => run()
const REPEAT: Step<Job> = { alert: 'undelivered', choose: /^Otherwise.*same idempotency key/, after: repeat }
const NOT_APPLIED: Step<Job> = { alert: 'unknown', choose: /no effect and never will/ }

export const SDK_ROWS = defineRows(openJob, [
  { name: 'an SDK write, not charged', cause: runDuring(status(502)), steps: [REPEAT], billed: 1 },
  { name: 'an SDK write, charged', cause: runDuring(status(502, { afterEffect: true })), steps: [REPEAT], billed: 1 },
  {
    name: 'an SDK write was invoiced',
    cause: runDuring(status(502)),
    steps: [
      { alert: 'undelivered', choose: /^If it is no longer owed/ },
      { alert: 'rejected', choose: /^If it is no longer owed, close/, before: ({ order }) => (order.isClosed = true) },
    ],
    billed: 0,
  },
  {
    name: 'an SDK write with a cached 500, charged',
    cause: runDuring(savedFailure(500, { afterEffect: true })),
    steps: [{ alert: 'unknown', choose: /^If it took effect/, after: repeat }],
    billed: 1,
  },
  {
    name: 'an SDK write with a cached 500, not charged',
    cause: runDuring(savedFailure(500, { afterEffect: false })),
    steps: [NOT_APPLIED, { alert: 'rejected', choose: /^If it is owed.*new key/, before: ({ run }) => run('new-key') }],
    billed: 1,
  },
  {
    name: 'an SDK write after its key window, not charged',
    cause: runDuring(status(502), DAY_MS),
    steps: [NOT_APPLIED, { alert: 'rejected', choose: /^If it is owed.*same idempotency key/, after: repeat }],
    billed: 1,
  },
])
