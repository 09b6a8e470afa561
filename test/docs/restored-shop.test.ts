/**
 * Follows "A lost or restored journal" for the card guide's shop, with a real `pg_dump`. The shop takes its order IDs
 * from a sequence.
 */
import { execFileSync } from 'node:child_process'
import { delimiter } from 'node:path'
import { describe, expect, test } from 'vitest'
import { DAY_MS, HOUR_MS } from '../../src/core/util/time.ts'
import { billonce } from '../cli/cli.ts'
import { findServer, isOurServer } from '../support/postgres.ts'
import { virtualTime } from '../support/world.ts'
import { compare, DISMISSED } from './compare-payments.ts'
import { textOf } from './markdown.ts'
import { BACKEND, openCardShop } from './stripe-card-backend.ts'

virtualTime()

/** Takes a backup, sells for two more hours, stops the shop, and puts the backup in place. */
async function restoreShop() {
  const { fake, shop, buy } = await openCardShop()
  const env = { PATH: `${findServer()}${delimiter}${process.env['PATH']}` }
  await shop.query(`${DISMISSED}\nCREATE SEQUENCE orders_id_seq`)

  async function placeOrder(): Promise<string> {
    const sql = "INSERT INTO orders VALUES (nextval('orders_id_seq'), 'anna', 5000) RETURNING id"
    return (await shop.query<{ id: string }>(sql))[0]!.id
  }

  await buy(await placeOrder()) // 1
  const paidLater = await placeOrder() // 2
  const challenged = await buy(await placeOrder(), 'pm_card_authenticationRequired') // 3
  await buy(await placeOrder(), 'pm_card_chargeDeclined') // 4
  await shop.deliverWebhooks()
  const since = new Date()
  const dump = execFileSync('pg_dump', ['--clean', shop.databaseUrl], { env })

  await shop.advanceTime(HOUR_MS)
  const late = await buy(paidLater)
  fake.answerCheck(challenged, 'yes')
  await shop.run(shop.exports.payments.cancel('4'))
  const lost = await buy(await placeOrder()) // 5
  const refunded = await buy(await placeOrder()) // 6
  fake.refund(refunded)
  const debit = await buy(await placeOrder(), 'pm_sepaDebit_success_de') // 7
  await shop.deliverWebhooks()
  await shop.advanceTime(HOUR_MS)

  await shop.restart('')
  execFileSync('psql', ['-X', '-v', 'ON_ERROR_STOP=1', shop.databaseUrl], { env, input: dump })
  await shop.advanceTime(HOUR_MS)

  /** Sells two new orders, and lets the debit succeed. Returns what the comparison prints a day later. */
  async function reopen(): Promise<string[]> {
    await shop.restart()
    await buy(await placeOrder())
    await buy(await placeOrder())
    fake.settle(debit)
    await shop.deliverWebhooks()
    await shop.advanceTime(DAY_MS)
    return await compare(shop.databaseUrl, fake.fetch)
  }

  const listPaid = async () =>
    (await shop.query('SELECT id FROM orders WHERE paid >= total ORDER BY id::integer')).map((row) => row['id'])
  return { fake, shop, buy, since, reopen, listPaid, intents: { late, lost, refunded, debit } }
}

describe.runIf(isOurServer)('a day after a restore', () => {
  test('the comparison reports nothing if the steps were followed', { tags: 'full' }, async () => {
    const { fake, shop, buy, since, reopen, listPaid, intents } = await restoreShop()

    // "Your own tables"
    await shop.query(/SELECT setval[^`]+/.exec(textOf('docs/production/runbooks.md'))?.[0] ?? '')
    for (const id of [intents.lost, intents.refunded, intents.debit]) {
      const { metadata, amount, created } = fake.intent(id)
      const sql = "INSERT INTO orders VALUES ($1, 'anna', $2, NULL, to_timestamp($3))"
      await shop.query(sql, [metadata['billonce_order'], amount, created - 1])
    }

    // "Restore a backup"
    await shop.restart(BACKEND.replace('payments.start()', ''))
    expect(await shop.run(shop.exports.payments.cancel('4'))).toBe('canceled')
    await shop.run(shop.exports.payments.restore({ since }))

    expect(await reopen()).toEqual([])
    await buy('2')
    await buy('4')
    expect(await listPaid()).toEqual(['1', '2', '3', '5', '7', '100006', '100007'])
    expect(fake.ledger.charges).toHaveLength(8)
    expect(shop.reviews).toEqual([])
    expect(shop.errors.map(String)).toEqual([expect.stringContaining('already fully refunded')])
    const { stdout } = await billonce(['alerts', '--json'], { env: { BILLONCE_JOURNAL: shop.databaseUrl } })
    expect(stdout.match(/"detail": ?"[^"]*"/g)).toEqual([expect.stringContaining(`refunded ${intents.refunded}`)])
  })

  test('otherwise it reports each payment without its order, and each order without its payment', async () => {
    const { fake, reopen, listPaid, intents } = await restoreShop()

    const findings = await reopen()

    expect(await listPaid()).toEqual(['1', '3', '5'])
    expect(fake.ledger.charges, 'the new orders 5 and 6 were not charged').toHaveLength(6)
    expect(findings.toSorted()).toEqual([
      'Order 5 is marked as paid without a payment',
      `Payment ${intents.late} for 2 has no paid order`,
      `Payment ${intents.lost} for 5 has no paid order`,
      `Payment ${intents.debit} for 7 has no paid order`,
    ])
  })
})
