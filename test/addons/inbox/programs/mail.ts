/**
 * Usage: `mail.ts <database> <moment>`. Processes stored webhooks, and kills itself `before` or `after` the first
 * effect. Otherwise it exits when no event is due.
 */
import { createInbox } from 'billonce/inbox'
import pg from 'pg'
import { countEvent, mail } from '../shop.ts'

const [connectionString = '', moment = ''] = process.argv.slice(2)
const pool = new pg.Pool({ connectionString })
const inbox = createInbox({ pool })

function dieAt(now: string): void {
  if (now === moment) process.kill(process.pid, 'SIGKILL')
}

inbox.events(mail, async (due) => {
  dieAt('before')
  await countEvent(due)
  dieAt('after')
})
await inbox.resume()
await pool.end()
