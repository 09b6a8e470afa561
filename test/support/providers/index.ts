/** Fakes of the payment providers that have a dialect. They run in plain Node, without Vitest. */
export * from './checkout-com.ts'
export * from './fake-provider.ts'
export * from './mollie.ts'
export * from './paystack.ts'
export * from './razorpay.ts'
export * from './square.ts'
