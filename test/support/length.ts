/** `./dev test --long`: all cases, with new seeds. The other runs are deterministic. */
export const isLong: boolean = process.env['BILLONCE_TEST_LONG'] === '1'

/** `./dev test --full`, which CI runs, or `--long`, which includes it. */
export const isFull: boolean = isLong || process.env['BILLONCE_TEST_FULL'] === '1'

/** The first seed of random histories and properties. */
export const SEED: number = Number(process.env['BILLONCE_TEST_SEED'] ?? 1)

/** Set by a replay command: fast-check's path of the case to play. Other histories need only the seed. */
export const REPLAY_PATH: string | undefined = process.env['BILLONCE_TEST_REPLAY'] || undefined

/** Whether each seeded test plays only one history. */
export const isReplay: boolean = REPLAY_PATH !== undefined

/** `./dev hunt`: as many cases as with `--full`, but with new seeds. */
export const isHunt: boolean = process.env['BILLONCE_TEST_HUNT'] === '1'

/** Whether the histories must have reached every case. A replay cannot, and a hunt's short runs miss some by chance. */
export const checksCoverage: boolean = !isReplay && !isHunt

/** The number of cases to run: a tenth, except in the long run. */
export function shareOf(all: number): number {
  return isLong ? all : Math.ceil(all / 10)
}

/** The number of random histories of a Stripe simulation: a hundredth, or a twentieth with `--full`. */
export function countHistories(all: number): number {
  if (isReplay) return 1
  return Number(process.env['BILLONCE_TEST_HISTORIES'] ?? (isLong ? all : Math.ceil(all / (isFull ? 20 : 100))))
}

/** The variants of a slow test to run: the first `count`, or all with `--full`. */
export function casesOfRun<const Case>(all: readonly Case[], count = 1): readonly Case[] {
  return isFull ? all : all.slice(0, count)
}
