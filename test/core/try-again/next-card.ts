/** The history that every journal has to pass. It also loads in a browser. */
import { createBillingClient } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { expect } from 'vitest'
import { createDialect, ShopServer, withCard } from './server.ts'

/** One client gets a decline. Then it races another client on the same storage, each with a new card. */
export async function expectNextCardPaysOnce(openJournal: () => JournalStore, dialect = createDialect()) {
  const server = new ShopServer()
  const options = { baseUrl: 'https://billing.test', scope: 'shop/test', credentials: {}, fetch: server.fetch, dialect }
  const journals = [openJournal(), openJournal()]
  const clients = journals.map((journal) => createBillingClient({ ...options, journal }))
  const pay = (client: number, token: string) =>
    clients[client]!.charge(withCard(token), { operationId: 'order-1', tryAgain: true })

  try {
    await pay(0, 'bad')
    expect(await pay(1, 'bad'), 'the same card').toMatchObject({ status: 'rejected', revision: 1 })

    const outcomes = await Promise.all([pay(0, 'good-1'), pay(1, 'good-2')])

    for (const outcome of outcomes) expect(outcome).toMatchObject({ status: 'succeeded', revision: 2 })
    expect(server.effects).toHaveLength(1)
  } finally {
    for (const closable of [...clients, ...journals]) await closable.close()
  }
}
