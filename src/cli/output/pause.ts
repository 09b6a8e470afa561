import type { Output } from './output.ts'

const PAUSE_SECONDS = 10

/** Gives a person time to stop after a warning. A question would hang a script that has a terminal (`docker run -t`). */
export async function pauseInTerminal(out: Output): Promise<void> {
  if (out.json || !process.stdin.isTTY || !process.stderr.isTTY) return

  out.note(`Continuing in ${PAUSE_SECONDS} seconds. Press Ctrl-C to stop.`)
  await new Promise((resolve) => setTimeout(resolve, PAUSE_SECONDS * 1000))
}
