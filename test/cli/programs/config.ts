/** A config module like the one in the help, with credentials and a dialect that has a look-up. */
import { standard } from 'billonce'
import type { BillingClientOptions } from 'billonce'

export const options: Partial<BillingClientOptions> = {
  // A getter, because the tests load this module once and run many commands.
  get baseUrl() {
    return process.env['BASE_URL'] ?? ''
  },
  dialect: standard({ lookUp: { path: ({ key }) => `v1/operations/${key}` } }),
  credentials: ({ scope }) => ({ scope, headers: { authorization: `Bearer ${process.env['TOKEN']}` } }),
}
