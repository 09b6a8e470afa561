/** The lines of an invoice, from the moment an amount becomes due until an invoice bills it. */
import { calculateTotals, type Cart } from './pricing.ts'
import { withRequiredFields } from '../required-fields.ts'
import { deriveId, getPriceIds, type Period } from './subscription-items.ts'
import { splitByTier } from './tiers.ts'

/** One line of an invoice, as Stripe sends it. */
export interface InvoiceLine {
  readonly id: string
  readonly object: 'line_item'
  /** Before discounts and tax, in the smallest unit of the currency. */
  readonly amount: number
  readonly currency: string
  readonly description: string
  /** The subscription's metadata, unless the price is a one-time price. */
  readonly metadata: Readonly<Record<string, string>>
  /** The period that the line pays for. For a one-time price, it starts and ends with the invoice's creation. */
  readonly period: Period
  readonly pricing: { readonly price_details: { readonly price: string; readonly product: string } }
  readonly quantity: number
}

/** How the lines of prorations look. Stripe's types allow each form, so test with every setting. */
export interface ProrationOptions {
  /**
   * When a line for unused time has `credited_items`: if the line that it credits is on an `earlier` invoice, `always`
   * (so also if both are on the same invoice), or `never`.
   * @default `earlier`
   */
  readonly namesCreditedItems?: 'always' | 'earlier' | 'never'
  /**
   * The `parent.type` of a proration after a subscription was changed.
   * @default `subscription_item_details`
   */
  readonly prorationParent?: 'invoice_item_details' | 'subscription_item_details'
}

/** An amount for an invoice to bill. */
export interface LineDraft {
  /** A `partial-period` leads up to the first billing anchor. A `proration` follows a change. */
  readonly kind: 'one-time' | 'partial-period' | 'period' | 'proration'
  readonly item: Cart['items'][number] & { readonly itemId?: string }
  readonly amount: number
  readonly period: Period
  /** For unused time: the line that charged for that time. */
  readonly credited?: LineDraft
  /** Set once the line is on an invoice. */
  billed?: { readonly invoice: string; readonly lines: readonly string[]; readonly discount: number }
}

/** Drafts a line for each item of a cart. */
export function draftLines(cart: Cart, period: Period, nowS: number): LineDraft[] {
  const kind = cart.recurringShare > 0 && cart.recurringShare < 1 ? 'partial-period' : 'period'
  return cart.items.map((item) => {
    const amount = calculateTotals({ ...cart, items: [item] }).subtotal
    return item.interval
      ? { kind, item, amount, period }
      : { kind: 'one-time', item, amount, period: { start: nowS, end: nowS } }
  })
}

/** Prorations are not discounted: https://docs.stripe.com/billing/subscriptions/prorations */
export function sumDiscountable(drafts: readonly LineDraft[]): number {
  return drafts.reduce((sum, { kind, amount }) => sum + (kind === 'proration' ? 0 : amount), 0)
}

/** Only a full period that is charged is shown by tier. A trial and a proration have one line. */
function splitDraft({ kind, item: { tiers, quantity }, amount }: LineDraft): { quantity: number; amount: number }[] {
  return tiers && kind === 'period' && amount > 0 ? splitByTier(tiers, quantity) : [{ quantity, amount }]
}

/** Marks the drafts as billed, and returns them as Stripe sends them. */
export function billLines(
  drafts: readonly LineDraft[],
  invoice: { readonly id: string; readonly discount: number },
  owner: { readonly id: string; readonly currency: string; readonly metadata: InvoiceLine['metadata'] },
  { namesCreditedItems = 'earlier', prorationParent = 'subscription_item_details' }: ProrationOptions,
): InvoiceLine[] {
  const discountRate = invoice.discount === 0 ? 0 : invoice.discount / sumDiscountable(drafts)
  const lines = drafts.flatMap((draft) => splitDraft(draft).map((part) => ({ ...draft, ...part, draft })))

  for (const draft of drafts) {
    const ids = lines.flatMap((line, index) => (line.draft === draft ? [deriveId('il', invoice.id, index)] : []))
    draft.billed = { invoice: invoice.id, lines: ids, discount: sumDiscountable([draft]) * discountRate }
  }

  return lines.map(({ kind, item, amount, quantity, period, credited }, index) => {
    const id = deriveId('il', invoice.id, index)

    const source = credited?.billed
    const isNamed = namesCreditedItems === 'earlier' ? source?.invoice !== invoice.id : namesCreditedItems === 'always'
    const details = {
      invoice_item: kind === 'one-time' || kind === 'proration' ? deriveId('ii', invoice.id, index) : null,
      proration: kind === 'partial-period' || kind === 'proration',
      proration_details: {
        credited_items: source && isNamed ? { invoice: source.invoice, invoice_line_items: source.lines } : null,
      },
      subscription: owner.id,
    }

    const isInvoiceItem = kind === 'one-time' || (kind === 'proration' && prorationParent === 'invoice_item_details')
    const prefix = kind === 'proration' ? `${credited ? 'Unused' : 'Remaining'} time on ` : ''
    return withRequiredFields({
      id,
      object: 'line_item' as const,
      amount,
      currency: owner.currency,
      description: `${prefix}${quantity} × ${item.name}`,
      discountable: kind !== 'proration',
      invoice: invoice.id,
      metadata: isInvoiceItem ? {} : owner.metadata,
      parent: {
        type: isInvoiceItem ? 'invoice_item_details' : 'subscription_item_details',
        invoice_item_details: isInvoiceItem ? details : null,
        subscription_item_details: isInvoiceItem ? null : { ...details, subscription_item: item.itemId },
      },
      period,
      pricing: {
        type: 'price_details',
        price_details: getPriceIds(item, id),
        unit_amount_decimal: quantity === 0 ? null : String(amount / quantity),
      },
      quantity,
      quantity_decimal: String(quantity),
      subscription: owner.id,
      subtotal: amount,
    })
  })
}
