/** The README's client, with the handler for credits of docs/results.md. */
import type { BillingClient } from 'billonce'
import type { Invoices } from 'billonce/invoices'
import { readFile } from './markdown.ts'
import { runBlock } from './run-block.ts'

/** Gives the README's dialect the paths and responses of `createFakeApi`, as a reader does for their own API. */
export function adaptToFakeApi(code: string): string {
  return code
    .replaceAll("'/payments", "'/v1/charges")
    .replace("'/usage'", "'/v1/usage'")
    .replace("'/credits'", "'/v1/credits/consume'")
    .replace("status === 'paid'", "status === 'succeeded'")
    .replaceAll('json.ok', 'json.id')
}

/** The statement that defines the README's `dialect`, adapted to `createFakeApi`. */
export const FAKE_API_DIALECT: string = adaptToFakeApi(/^const dialect = .*?^\}\)/ms.exec(readFile('README.md'))![0])

export function runReadmeClient(
  scope: object,
  edit: (code: string) => string = (code) => code,
): Promise<{ billing: BillingClient; invoices: Invoices }> {
  return runBlock(
    ['README.md', 'docs/results.md'],
    ['const onSettled', 'apiDialect('],
    scope,
    '{ billing, invoices }',
    (code) => edit(code.replace('  invoices,', '$& onSettled,')),
  )
}
