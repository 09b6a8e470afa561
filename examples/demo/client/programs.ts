/**
 * Three programs with the same job: charge for an order, record usage, spend credits, and ship the order once it is paid.
 * Each imports only its own libraries, because the demo starts dozens of processes.
 */
import { randomUUID } from 'node:crypto'

const charge = { amount: 4800, currency: 'usd' }
const usage = { meter: 'exports', quantity: 3 }
const credits = { amount: 5 }

export interface Context {
  readonly baseUrl: string
  /** False if the process was restarted, but its job is not run again. */
  readonly hasJob: boolean
  /** Safe to repeat: the warehouse sends one parcel for each order. */
  readonly ship: () => Promise<void>
  /** Asks a person to look at the order. */
  readonly alert: () => Promise<void>
}

export const programs = {
  /** A key for each call, which all its retries share. */
  'random key': (context: Context) => runWithKy(context, () => randomUUID()),

  /** The ID of the order, job or image as the key. */
  'fixed key': (context: Context) => runWithKy(context, (id) => id),

  /** With default options. Each device has its own journal, an SQLite file that its next start finds again. */
  async billonce({ baseUrl, hasJob, ship, alert }: Context): Promise<void> {
    const { createBillingClient, setLogger } = await import('billonce')
    const { findAlerts } = await import('billonce/admin')

    // The table shows the alert, and its warning would be printed between two rows.
    setLogger({ warn() {}, error: console.error })

    const billing = createBillingClient({
      baseUrl,
      scope: 'demo/test',
      onSettled: {
        async charge(outcome) {
          if (outcome.status === 'succeeded') await ship()
        },
      },
    })
    await billing.resume() // a process that keeps running calls start() instead
    if (hasJob) {
      await Promise.all([
        billing.charge(charge, { operationId: 'order-991' }),
        billing.recordUsage(usage, { operationId: 'job-7' }),
        billing.consumeCredits(credits, { operationId: 'image-12' }),
      ])
    }
    if ((await findAlerts(billing)).length > 0) await alert()
    await billing.close()
  },
}

export type Program = keyof typeof programs

/** Retries network errors, timeouts, 409, 429 and 5xx with the same key, and never gives up while its process lives. */
async function runWithKy({ baseUrl, hasJob, ship }: Context, getKey: (id: string) => string): Promise<void> {
  if (!hasJob) return
  const { default: ky, HTTPError } = await import('ky')
  const { default: pRetry } = await import('p-retry')

  const post = (path: string, json: object, id: string): Promise<unknown> => {
    const headers = { 'idempotency-key': getKey(id) }
    return pRetry(() => ky.post(`${baseUrl}/${path}`, { json, headers }).json(), {
      retries: Infinity,
      minTimeout: 500,
      maxTimeout: 30_000,
      randomize: true,
      shouldRetry: ({ error }) =>
        !(error instanceof HTTPError) || [409, 429].includes(error.response.status) || error.response.status >= 500,
    })
  }
  await Promise.all([
    post('v1/charges', charge, 'order-991').then(ship),
    post('v1/usage', usage, 'job-7'),
    post('v1/credits/consume', credits, 'image-12'),
  ])
}
