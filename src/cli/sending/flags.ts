/** The flags and help that `resume`, `reconcile` and `retry` share. */
import type { Command } from 'commander'
import { appendArg } from '../input/flag-values.ts'

export const CREDENTIALS_HELP = `Credentials:
  --header-env BILLING_AUTH   the variable BILLING_AUTH holds a line such as
                              'authorization: Bearer …'
  --credentials-file <file>   such lines, with # for comments, or JSON that
                              also states the scope and endpoint:
                              { "headers": { … }, "scope": "org_42/live",
                                "endpoint": "https://api.example.com" }
  --header 'name: value'      visible to other users in the process list
Credentials are sent to one endpoint only: the one in the credentials file, the
config module (baseUrl or endpoint) or --endpoint, or the journal's only one.
Credentials without a scope are used for one scope only; choose it with --scope.
If the endpoint is a URL, requests go there. If it is an ID, pass its URL with
--base-url.`

export const CONFIG_HELP = `A config module, billonce.config.js:
  import { standard } from 'billonce'
  import { refund } from './refund.js' // made by defineWrite

  export default {
    baseUrl: 'https://api.example.com',
    dialect: standard({ lookUp: { path: ({ key }) => 'v1/writes/' + key } }),
    writes: [refund], // needed to send your own writes
    credentials: ({ scope }) => ({
      scope,
      headers: { authorization: 'Bearer ' + process.env.BILLING_TOKEN },
    }),
  }
  // Instead of a look-up in the dialect:
  export const lookUp = async (entry) => {
    const charge = await myProvider.findByKey(entry.key)
    if (!charge) return { found: 'nothing' }
    return { found: 'applied', receipt: charge }
  }`

export function addSendFlags(command: Command): Command {
  return command
    .option('--base-url <url>', 'the URL of the billing API, if the endpoint is an ID')
    .option('--header <line>', 'a header for every request; may be repeated', appendArg)
    .option('--header-env <name>', 'a header from this environment variable; may be repeated', appendArg)
    .option('--credentials-file <file>', 'headers from a file; - for stdin')
}
