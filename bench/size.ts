/** With BENCH_SHORT=1, a benchmark runs at a small size, which checks that it works but gives no useful times. */
export const isShort: boolean = process.env['BENCH_SHORT'] === '1'

export function sized<Size>(usual: Size, short: Size): Size {
  return isShort ? short : usual
}

/** Round 0 warms up and is not counted; a short run has none. */
export const firstRound: number = sized(0, 1)

/** The number of counted rounds: BENCH_ROUNDS, or else the default. */
export function roundsOr(usual: number): number {
  return Number(process.env['BENCH_ROUNDS'] ?? sized(usual, 1))
}
