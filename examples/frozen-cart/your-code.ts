/** What the cart needs from your own code. These are only types, so replace them or import your own instead. */
import type { CheckoutRoutes } from 'billonce/checkout'
import type { StripePayments } from 'billonce/stripe'
import type { Terms } from './models.ts'

// You need only the one for your provider.
export declare const routes: CheckoutRoutes
export declare const payments: StripePayments

// Make both safe to repeat, and pass DURABLE to their writes.
export declare function shipGoods(orderId: string, terms: Terms): Promise<void>
export declare function flagForReview(orderId: string, paymentId: string): Promise<void>
