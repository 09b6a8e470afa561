/** ObjectIds and amounts with a floating-point error, in the modules that need PostgreSQL. */
import { generateText } from 'ai'
import { createInbox } from 'billonce/inbox'
import { enqueueIn, postgresJournal } from 'billonce/postgres'
import { describe, expect, onTestFinished, test } from 'vitest'
import { finish, generating, prompt } from '../../addons/ai/models.ts'
import { openAccount } from '../../addons/ai/set-up.ts'
import { expectHeld, readActivity, useLedgers } from '../../addons/credits/set-up.ts'
import { mail } from '../../addons/inbox/shop.ts'
import { DIGITS, MONGOOSE_VALUES } from '../../support/object-ids.ts'
import { newDatabase } from '../../support/postgres.ts'
import { coffee, setUp } from '../../support/world.ts'

const ledgers = useLedgers(newDatabase)

describe.each(MONGOOSE_VALUES)('with $version', ({ id, document }) => {
  test('enqueueIn stores the operation of the plain values', { tags: 'full' }, async () => {
    const { pool, schema } = ledgers.setUp()
    const { billing, fakeApi } = setUp({ journal: postgresJournal({ pool, schema }) })
    onTestFinished(() => billing.close())

    const db = await pool.connect()
    onTestFinished(() => db.release())
    await db.query('BEGIN')
    const params = { ...coffee, amount: 19.99 * 100, customer: id }
    const { key } = await enqueueIn(billing, db, 'charge', params, { operationId: id })
    await db.query('COMMIT')

    const outcome = await billing.charge({ ...coffee, amount: 1999, customer: DIGITS }, { operationId: DIGITS })
    expect(outcome).toMatchObject({ status: 'succeeded', key })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('the credits ledger grants once, and closes a hold at its whole maximum', async () => {
    const { credits } = ledgers.setUp()
    await credits.grant(id, 19.99 * 100, { operationId: id })
    await credits.grant(DIGITS, 1999, { operationId: DIGITS })

    const hold = expectHeld(await credits.hold(id, 0.07 * 100, { operationId: id }))
    await expect(hold.settle(Number.NaN)).rejects.toMatchObject({ field: 'cost' })
    expect(await hold.close()).toMatchObject({ cost: 7 })

    expect(await readActivity(credits, id, 10)).toEqual([`${DIGITS} grant 1,999`, `${DIGITS} settled -7`])
    await expect(credits.balance(document)).rejects.toMatchObject({ field: 'account' })
  })

  test('the AI middleware bills the account', async () => {
    const { credits } = ledgers.setUp()
    await credits.grant(DIGITS, 100_000, { operationId: 'pack' })
    const { bill } = await openAccount(credits, 0, { account: id })

    await generateText({ model: bill(generating(finish(60, 10))), prompt })
    expect(await credits.balance(DIGITS)).toMatchObject({ available: 99_900 })
  })

  test('the inbox deduplicates across both forms of an account', async () => {
    const { pool, schema } = ledgers.setUp()
    const inbox = createInbox({ pool, schema })
    const headers = { 'idempotency-key': 'key-1', 'x-signature': 'right' }
    const post = (body: string) => new Request('https://shop.test/', { method: 'POST', headers, body })

    const accounts: string[] = []
    for (const account of [id, DIGITS]) {
      const response = await inbox.once(post('{}'), { account }, (call) => ({
        id: String(accounts.push(call.account)),
      }))
      expect(response.ok).toBe(true)
    }
    expect(accounts).toEqual([DIGITS])

    const endpoint = inbox.events(mail, () => {})
    const events = [{ id: 'evt_1', to: 'ada' }]
    await endpoint(post(JSON.stringify(events)), { account: id })
    for (const account of [id, DIGITS]) expect(await endpoint.catchUp(events, { account })).toBe(0)
  })
})
