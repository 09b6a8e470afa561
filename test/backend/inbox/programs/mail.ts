/**
 * A backend that receives webhooks, to be killed: `mail.ts <database> <moment>`. At the first event it kills itself
 * `before` the effect, or `after` it. It ends when nothing is due.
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
