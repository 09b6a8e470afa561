// Uses the client as an app would. `network.fail` comes from the test, and sets what happens to requests.
import { createBillingClient, randomOperationId, wakeClients } from 'billonce'
import { journalHealth, listEntries } from 'billonce/admin'
import { meter } from 'billonce/meter'
import { expoDriver, sqlJournal } from 'billonce/stores/sql'

globalThis.runApp = async (network, database) => {
  const launch = () =>
    createBillingClient({
      baseUrl: 'https://billing.test',
      scope: 'user_7/test',
      operationIds: 'local',
      journal: sqlJournal(expoDriver(database)),
      credentials: ({ scope }) => ({ scope, headers: { authorization: 'Bearer sk_test' } }),
      retry: { baseDelayMs: 1 },
    })
  const coffee = { amount: 450, currency: 'eur', customer: 'cus_1', metadata: { z: 'é', a: '☕' } }
  let billing = launch()

  network.fail('next-response')
  const charged = await billing.charge(coffee, { operationId: 'café-1', signal: new AbortController().signal })
  const conflict = await billing
    .charge({ ...coffee, amount: 1 }, { operationId: 'café-1' })
    .catch((error) => error.code)

  network.fail('all')
  // The second write is held only once the first has failed.
  for (const awaited of ['delivery-ended', 'held']) {
    const emitted = new Promise((resolve) => billing.subscribe(({ type }) => type === awaited && resolve()))
    await billing.recordUsage({ meter: 'km', quantity: 1 }, { operationId: randomOperationId(), background: true })
    await emitted
  }
  const { open } = await journalHealth(billing)
  await billing.close()

  network.fail('none')
  billing = launch()
  billing.start()
  wakeClients()
  const taps = meter(billing, 'taps')
  await taps.add(3)
  await taps.flush()
  await billing.resume()
  const states = []
  for await (const { state } of listEntries(billing)) states.push(state)
  await billing.close()
  return { charged: charged.status, conflict, open, states }
}
