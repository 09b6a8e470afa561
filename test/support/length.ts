/** The short run is deterministic. `./dev test --long` runs more cases, with new seeds. */
export const isLong: boolean = process.env['BILLONCE_TEST_LONG'] === '1'

/** The first seed of random histories and properties. */
export const SEED: number = Number(process.env['BILLONCE_TEST_SEED'] ?? 1)

/** The number of cases to run: a tenth in the short run. */
export function shareOf(all: number): number {
  return isLong ? all : Math.ceil(all / 10)
}

/** The number of random histories of a Stripe simulation: a twentieth in the short run. */
export function countHistories(all: number): number {
  return Number(process.env['BILLONCE_TEST_HISTORIES'] ?? (isLong ? all : Math.ceil(all / 20)))
}
