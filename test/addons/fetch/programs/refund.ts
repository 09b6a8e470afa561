/** Creates one refund through an SDK and prints its ID. BILLONCE_JOURNAL is the journal's path. */
import { sdks, type SdkName } from '../sdks.ts'

const [name, url = '', key = ''] = process.argv.slice(2)
const sdk = await sdks[name as SdkName](url, {})
console.log(await sdk.refund(500, key))
await sdk.billing.close()
