/** Charges renewals to cards that are saved at Stripe. docs/recipes/renewals-job.md has the table, and explains it. */
import { failoverSettings, postgresJournal } from 'billonce/postgres'
import { stripePayments } from 'billonce/stripe'
import { Pool } from 'pg'

const RECORD_FAILURE = `UPDATE renewals SET status = 'failed', failure_code = $2, failure_reported = false
  WHERE order_id = $1 AND status = ANY($3)`
const FLAG_PAYMENT = 'UPDATE renewals SET extra_payment = $2 WHERE id = $1 AND paid_by IS DISTINCT FROM $2'
const INSERT_MISSING_ROW = `INSERT INTO renewals (id, customer, payment_method, amount, due_at)
  VALUES ($1, '', '', $2, now()) ON CONFLICT DO NOTHING`
const NEEDS_POSTGRES = 'The callbacks write through `db`, which only a postgresJournal provides.'

export const pool = new Pool({ connectionString: process.env['DATABASE_URL'], ...failoverSettings })
pool.on('error', (error) => console.error(error.message))

export const payments = stripePayments({
  scope: 'renewals/live', // never change it
  secretKey: process.env['STRIPE_SECRET_KEY'] ?? '',
  returnUrl: 'https://shop.example/account',
  journal: postgresJournal({ pool }),
  async onPaid(orderId, { id: paymentId, amount }, db) {
    if (!db) throw new Error(NEEDS_POSTGRES)

    const [id, attempt] = orderId.split('/') // after a database restore, the row can have an older attempt
    const { rows } = await db.query('SELECT id FROM renewals WHERE id = $1', [id])
    if (rows.length === 0) await db.query(INSERT_MISSING_ROW, [id, amount]) // so that it cannot come back as due
    const claim = await db.query(
      `UPDATE renewals SET status = 'paid', attempt = $2, paid_amount = $3, paid_by = $4
       WHERE id = $1 AND status IN ('due', 'processing', 'failed') RETURNING id`,
      [id, attempt, amount, paymentId],
    )
    if (claim.rows.length === 0) await db.query(FLAG_PAYMENT, [id, paymentId])
  },
  // Gets only the failures that charge() did not return, such as a bank debit that fails days later.
  async onFailed(orderId, code, db) {
    if (!db) throw new Error(NEEDS_POSTGRES)
    if (code === 'not-possible') return // no card was tried, so a due row stays due
    await db.query(RECORD_FAILURE, [orderId, code, ['due', 'processing', 'failed']])
  },
  reversals: 'all', // runs onReversed only after onPaid
  async onReversed(orderId, { kind, status, isSecondPayment }, db) {
    if (!db) throw new Error(NEEDS_POSTGRES)
    if (kind !== 'dispute' || status !== 'lost' || isSecondPayment) return
    const sql = `UPDATE renewals SET status = 'disputed', failure_code = 'disputed', failure_reported = false
      WHERE order_id = $1 AND status = 'paid'`
    await db.query(sql, [orderId])
  },
})

/** Charges the rows that are due, and reports each failure. After `chargeForMs`, it begins no new charge. */
export async function runRenewals(reportUnpaid: (id: string, code: string) => Promise<void>, chargeForMs = Infinity) {
  const stopAtMs = Date.now() + chargeForMs

  // Cancellations come first, or resume() would finish a charge that the customer has canceled.
  const leaving = await pool.query(
    "SELECT id FROM renewals WHERE cancel_requested AND status IN ('due', 'processing', 'failed')",
  )
  await forEachRow(leaving.rows, ({ id }) => cancelRenewal(id))

  const overdue = await pool.query(`SELECT id FROM renewals WHERE status = 'due' AND due_at <= now()
    ORDER BY failure_code IS NOT NULL, due_at`)
  const queue = overdue.rows.values() // shared by eight loops
  const chargeRows = () =>
    forEachRow(queue, async ({ id }) => {
      if (Date.now() < stopAtMs) await chargeRenewal(id)
    })
  await Promise.all(Array.from({ length: 8 }, chargeRows))

  // Checks pending payments and disputes, and retries callbacks that have failed.
  const timeLimitMs = chargeForMs === Infinity ? undefined : Math.max(0, stopAtMs - Date.now()) + 8000
  await payments.resume({ dueOnly: true, timeLimitMs })

  const unpaid = await pool.query(`SELECT * FROM renewals WHERE failure_code IS NOT NULL AND NOT failure_reported
    AND (status = 'disputed' OR (status IN ('due', 'failed') AND NOT cancel_requested))`)
  await forEachRow(unpaid.rows, async (renewal) => {
    await reportUnpaid(renewal.id, renewal.failure_code)
    const sql = 'UPDATE renewals SET failure_reported = true WHERE order_id = $1 AND failure_code = $2'
    await pool.query(sql, [renewal.order_id, renewal.failure_code])
  })

  const incomplete = await pool.query("SELECT id FROM renewals WHERE customer = ''")
  await forEachRow(incomplete.rows, async () => {
    throw new Error('It is paid, but its row was missing. Set its customer, payment_method and due_at.')
  })

  const overpaid = await pool.query('SELECT id, extra_payment FROM renewals WHERE extra_payment IS NOT NULL')
  await forEachRow(overpaid.rows, async ({ extra_payment: paymentId }) => {
    throw new Error(`It was already paid or canceled. Refund or accept ${paymentId}, and clear extra_payment.`)
  })
}

async function chargeRenewal(id: string) {
  // Read the row again, because the customer may have canceled since the run began.
  const {
    rows: [renewal],
  } = await pool.query('SELECT * FROM renewals WHERE id = $1', [id])
  if (renewal.status !== 'due' || renewal.cancel_requested) return

  const answer = await payments.charge(renewal.order_id, {
    amount: renewal.amount,
    currency: 'eur',
    customer: renewal.customer,
    paymentMethod: renewal.payment_method,
    createdAt: renewal.created_at,
  })

  if (answer.status === 'checking') throw new Error('No clear response from Stripe. The next run continues.')
  if (answer.status === 'refused' && answer.code === 'not-possible') {
    const sql = `UPDATE renewals SET failure_code = $2, failure_reported = false
      WHERE order_id = $1 AND status = 'due' AND failure_code IS DISTINCT FROM $2`
    await pool.query(sql, [renewal.order_id, answer.code])
    throw new Error('No card was tried. Fix the cause, or cancel the renewal.')
  }

  if (answer.status === 'declined' || answer.status === 'refused') {
    await pool.query(RECORD_FAILURE, [renewal.order_id, answer.code, ['due', 'processing']])
  } else if (answer.status === 'processing') {
    const sql = "UPDATE renewals SET status = 'processing' WHERE order_id = $1 AND status = 'due'"
    await pool.query(sql, [renewal.order_id])
  }
}

/** Takes the row's `id`. The renewal is canceled only if this returns `canceled`. */
export async function cancelRenewal(id: string) {
  // Store the request first, so that the next run finishes it after a crash or an outage.
  const { rows } = await pool.query('UPDATE renewals SET cancel_requested = true WHERE id = $1 RETURNING *', [id])
  if (!rows[0]) throw new Error(`There is no renewal ${id}.`)

  const result = await payments.cancel(rows[0].order_id)
  if (result === 'canceled') await pool.query("UPDATE renewals SET status = 'canceled' WHERE id = $1", [id])
  return result
}

/** Takes a failed row's `order_id`. If this returns `due`, the next run charges the card. */
export async function retryRenewal(orderId: string) {
  const isRetryable = "order_id = $1 AND status = 'failed' AND NOT cancel_requested"
  const found = await pool.query(`SELECT id FROM renewals WHERE ${isRetryable}`, [orderId])
  if (!found.rowCount) return 'not-retryable'

  // Ask first, because cancel() would also stop a bank debit that the customer has just submitted on your page.
  const answer = await payments.find(orderId)
  if (answer?.status === 'checking') throw new Error('No clear response from Stripe. Retry later.')
  if (answer?.status === 'processing') return 'processing'

  const result = await payments.cancel(orderId)
  if (result !== 'canceled') return result // paid or processing: the customer has paid on your page

  const sql = `UPDATE renewals SET attempt = attempt + 1, status = 'due', failure_code = NULL WHERE ${isRetryable}`
  const updated = await pool.query(sql, [orderId])
  return updated.rowCount ? 'due' : 'not-retryable'
}

// An error in one row must not keep the rows after it from being charged.
async function forEachRow<Row extends { id: string }>(rows: Iterable<Row>, handle: (row: Row) => Promise<unknown>) {
  for (const row of rows) {
    try {
      await handle(row)
    } catch (error) {
      console.error(`Renewal ${row.id}:`, error)
      process.exitCode = 1
    }
  }
}
