/** The errors of `billonce/ai`. */
import { BillingError } from '../../core/errors.ts'

/**
 * The account cannot pay for the input, the thinking budget and `minOutputTokens`, or its running calls have held those
 * credits for ten seconds. This call was not sent to the provider, and is free.
 */
export class InsufficientCreditsError extends BillingError {
  /** @internal */
  static readonly code: string = 'ERR_INSUFFICIENT_CREDITS'
  override readonly name = 'InsufficientCreditsError'
  readonly code = 'ERR_INSUFFICIENT_CREDITS'
  /** The available credits, without those that running calls hold. */
  readonly balance: number
  /** The balance with which the call would have started. */
  readonly required: number

  constructor(balance: number, required: number) {
    super(
      `The call needs ${required} credits, and ${balance} are available. The model was not called. Add credits, or retry later if running calls hold them.`,
    )
    this.balance = balance
    this.required = required
  }
}
