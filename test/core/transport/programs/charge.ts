/** Charges once at the address that it is given, and prints the outcome. */
import { createBillingClient, memoryJournal } from 'billonce'

const [baseUrl = ''] = process.argv.slice(2)
const billing = createBillingClient({ baseUrl, scope: 'a', journal: memoryJournal(), retry: { maxAttempts: 1 } })
const outcome = await billing.charge({ amount: 450, currency: 'eur', customer: 'größer' }, { operationId: 'order-1' })
console.log(JSON.stringify(outcome))
await billing.close()
