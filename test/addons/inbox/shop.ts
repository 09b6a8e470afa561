/** A sample backend that debits credits through an inbox. Tests count effects in its tables. */
import { declined } from 'billonce/inbox'
import type { EventSource, EventWork, Inbox, OnceWork } from 'billonce/inbox'
import type pg from 'pg'

export async function createBalances(pool: pg.Pool): Promise<void> {
  await pool.query(`
    CREATE TABLE balances (account text PRIMARY KEY, credits integer NOT NULL);
    CREATE TABLE debits (account text NOT NULL, amount integer NOT NULL);
    CREATE TABLE mails (account text NOT NULL, address text NOT NULL);`)
}

/** Debits credits. It inserts the debit first, so that a decline has something to roll back. */
export const consume: OnceWork = async ({ body, account, key, db }) => {
  const amount = Number(body['amount'])
  await db.query('INSERT INTO debits VALUES ($1, $2)', [account, amount])
  const sql = 'UPDATE balances SET credits = credits - $2 WHERE account = $1 AND credits >= $2 RETURNING credits'
  const [left] = (await db.query<{ credits: number }>(sql, [account, amount])).rows
  return left ? { id: key, balance: left.credits } : declined('insufficient_credits')
}

/** Wraps the endpoint in a `fetch`, for a client in the same process. */
export function createInboxFetch(inbox: Inbox, account: string, work: OnceWork = consume): typeof fetch {
  return async (input, init) => await inbox.once(new Request(input, init), { account }, work)
}

/** A webhook source whose only valid signature is the string `right`. */
export const mail: EventSource<{ readonly to: string }> = {
  name: 'mail',
  read({ headers, text }) {
    if (headers.get('x-signature') !== 'right') return undefined
    const events = JSON.parse(text) as readonly { readonly id: string; readonly to: string }[]
    return events.map(({ id, ...event }) => ({ id, event }))
  },
}

export const countEvent: EventWork<{ readonly to: string }> = async ({ event, account, db }) => {
  await db.query('INSERT INTO mails VALUES ($1, $2)', [account, event.to])
}
