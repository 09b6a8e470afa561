/** Starts an answer, and is killed once its estimate is stored. Its hold times out after one second instead of 60. */
import { streamText, wrapLanguageModel } from 'ai'
import { creditsMiddleware } from 'billonce/ai'
import { createCredits } from 'billonce/credits'
import type { Credits } from 'billonce/credits'
import pg from 'pg'
import { hang, PRICE, prompt, streaming, text } from '../models.ts'

const [connectionString, schema, account = ''] = process.argv.slice(2)
const pool = new pg.Pool({ connectionString })
const ledger = createCredits({ pool, schema })
const hold: Credits['hold'] = (user, max, options) => ledger.hold(user, max, { ...options, timeoutMs: 1000 })
const middleware = creditsMiddleware({ credits: { ...ledger, hold }, account, price: PRICE })
void streamText({ model: wrapLanguageModel({ model: streaming([...text, hang]), middleware }), prompt }).consumeStream()

const stored = `SELECT FROM ${schema}.billonce_credit_accounts WHERE account = $1 AND state #>> '{holds,0,reportedCost}' = '140'`
while ((await pool.query(stored, [account])).rowCount === 0) await new Promise((resolve) => setTimeout(resolve, 20))
process.kill(process.pid, 'SIGKILL')
