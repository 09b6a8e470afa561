/** The customers that were created through the API. Other endpoints accept any customer ID. */
import { notFound } from '../errors.ts'
import { readMetadata, readString, type Params } from '../form.ts'
import type { Caller, Payments } from './payments.ts'
import { withRequiredFields } from '../required-fields.ts'
import { paginate, search } from '../search.ts'

interface Customer {
  readonly id: string
  readonly object: 'customer'
  readonly created: number
  readonly email: string | null
  readonly metadata: Readonly<Record<string, string>>
  readonly name: string | null
}

export class Customers {
  private readonly records: { readonly account: string; readonly customer: Customer }[] = []
  private readonly payments: Payments

  constructor(payments: Payments) {
    this.payments = payments
  }

  create(params: Params, { account }: Caller): Customer {
    const customer = buildCustomer(this.payments.newId('cus'), this.payments.nowS(), params)
    this.records.push({ account, customer })
    return customer
  }

  /**
   * @param purchases a customer whom only one of these names also exists, without any details
   * @throws {ApiError} 404 `resource_missing`
   */
  find(id: string, account: string, purchases: readonly { customer: string | null; created: number }[]): Customer {
    const found = this.listNewestFirst(account).find((customer) => customer.id === id)
    if (found) return found
    const purchase = purchases.find(({ customer }) => customer === id)
    if (purchase) return buildCustomer(id, purchase.created, {})
    throw notFound('customer', id)
  }

  /** @see https://docs.stripe.com/api/customers/list */
  list(params: Params, { account }: Caller): object {
    const wanted = readString(params, 'email')
    const matching = this.listNewestFirst(account).filter(({ email }) => wanted === undefined || wanted === email)
    return paginate('/v1/customers', matching, params)
  }

  /** @see https://docs.stripe.com/search#query-fields-for-customers */
  search(params: Params, { account }: Caller): object {
    const untilMs = this.payments.getIndexedUntilMs()
    const indexed = this.listNewestFirst(account).filter(({ created }) => created * 1000 <= untilMs)
    return search('/v1/customers/search', indexed, ['email', 'name'], params)
  }

  private listNewestFirst(account: string): Customer[] {
    return this.records.flatMap((record) => (record.account === account ? [record.customer] : [])).reverse()
  }
}

function buildCustomer(id: string, created: number, params: Params): Customer {
  return withRequiredFields<Customer>({
    id,
    object: 'customer',
    created,
    email: readString(params, 'email') ?? null,
    metadata: readMetadata(params),
    name: readString(params, 'name') ?? null,
  })
}
