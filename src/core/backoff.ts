/** `baseMs`, doubled `exponent` times, up to `capMs`. */
export function exponentialMs(baseMs: number, exponent: number, capMs: number = Infinity): number {
  // A larger power could overflow to `Infinity`, and a base of 0 would then give `NaN`.
  return Math.min(capMs, baseMs * 2 ** Math.min(exponent, 60))
}

/**
 * A random whole number from 0 to `maxMs`. Cap the backoff first and add jitter afterwards, so that clients that have
 * reached the cap do not retry at the same moment (Brooker, "Exponential Backoff And Jitter", AWS Architecture Blog,
 * 2015).
 */
export function fullJitterMs(maxMs: number, random: () => number): number {
  return Math.floor(random() * (maxMs + 1))
}

/** A random whole number from half of `maxMs` to `maxMs`, for a delay that is useless if it is very short. */
export function equalJitterMs(maxMs: number, random: () => number): number {
  return Math.floor((maxMs * (1 + random())) / 2)
}
