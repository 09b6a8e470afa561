/**
 * What a subscription bills: its items, its period, and the lines that wait for the next invoice. Prorations follow
 * Stripe's flexible billing mode.
 *
 * @see https://docs.stripe.com/billing/subscriptions/billing-mode/compare
 */
import { draftLines, type LineDraft } from './invoice-lines.ts'
import { formatInterval, type Cart, type Coupon } from './pricing.ts'
import { findPeriod, type Period, type PlanItem } from './subscription-items.ts'

export interface PlanChange {
  /** All items after the change. */
  readonly items: readonly PlanItem[]
  readonly atS: number
  readonly prorates: boolean
  /** Starts a full period at `atS`. */
  readonly resetsAnchor: boolean
}

export class Plan {
  /** The cart of a full period. */
  cart: Omit<Cart, 'items'> & { readonly items: readonly PlanItem[] }
  anchorS: number
  period: Period
  /** Lines for the next invoice, newest first. */
  pending: LineDraft[] = []
  /** The discount of the next invoice. */
  coupon: Coupon | undefined
  /** By item ID, the line that pays for the rest of the period. A change without proration does not replace it. */
  private debits = new Map<string | undefined, LineDraft>()

  constructor(cart: Plan['cart'], anchorS: number, startS: number) {
    this.cart = cart
    this.anchorS = anchorS
    this.period = { start: startS, end: findPeriod(cart, anchorS, startS).end }
  }

  /** Starts a period that lasts until the next billing date, and returns its lines. */
  startPeriod(startS: number, recurringShare: number = 1): LineDraft[] {
    this.period = { start: startS, end: findPeriod(this.cart, this.anchorS, startS).end }
    const lines = draftLines({ ...this.cart, recurringShare }, this.period, startS)
    this.debits = new Map(lines.map((line) => [line.item.itemId, line]))
    return lines
  }

  changesInterval(items: readonly PlanItem[]): boolean {
    return formatInterval(items[0]) !== formatInterval(this.cart.items[0])
  }

  /** Adds the prorations of a change to `pending`. Returns the lines of the new period, if the change starts one. */
  change({ items, prorates, resetsAnchor, ...change }: PlanChange): LineDraft[] {
    // A test may renew before or after the clock has reached the period's end.
    const atS = Math.min(Math.max(change.atS, this.period.start), this.period.end)
    const [before, changesInterval] = [this.cart.items, this.changesInterval(items)]
    this.cart = { ...this.cart, items }
    if (prorates) for (const item of resetsAnchor ? before : subtract(before, items)) this.creditUnusedTime(item, atS)

    if (resetsAnchor) {
      this.anchorS = atS
      return this.startPeriod(atS)
    }

    const whole = findPeriod(this.cart, this.anchorS, changesInterval ? atS : this.period.start)
    if (changesInterval) this.period = { start: atS, end: whole.end }
    if (!prorates || atS === whole.end) return []

    const recurringShare = (whole.end - atS) / (whole.end - whole.start)
    const added = { ...this.cart, items: subtract(items, before), recurringShare }
    for (const line of draftLines(added, { start: atS, end: whole.end }, atS)) {
      const proration = { ...line, kind: 'proration' as const }
      this.debits.set(line.item.itemId, proration)
      this.pending.unshift(proration)
    }
    return []
  }

  /** The credit is a share of what was charged for the item, whatever its price and quantity are now. */
  private creditUnusedTime({ itemId }: PlanItem, atS: number): void {
    const credited = this.debits.get(itemId)
    this.debits.delete(itemId)
    if (!credited || credited.period.end <= atS) return
    const { start, end } = credited.period
    const charged = credited.amount - (credited.billed?.discount ?? 0)
    const amount = 0 - Math.round((charged * (end - atS)) / (end - start))
    this.pending.unshift({ kind: 'proration', item: credited.item, amount, period: { start: atS, end }, credited })
  }
}

/** The items that `others` lacks, or has with another price or quantity. */
function subtract(items: readonly PlanItem[], others: readonly PlanItem[]): PlanItem[] {
  return items.filter(
    ({ itemId, id, quantity }) =>
      !others.some((other) => other.itemId === itemId && other.id === id && other.quantity === quantity),
  )
}
