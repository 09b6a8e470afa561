/** One run of the cron job. Replace the log line with an email. */
import { payments, pool, runRenewals } from './renewals.ts'

try {
  await runRenewals(async (id, code) => console.log(`${id} is unpaid: ${code}`))
} finally {
  await payments.close()
  await pool.end()
}
