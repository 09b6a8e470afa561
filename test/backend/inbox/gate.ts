/** Holds work at one point until the test lets it continue. */
import { onTestFinished } from 'vitest'

/** The gate also opens when the test ends. Otherwise a failed test would leave a transaction with its locks. */
export function gate(): { readonly opened: Promise<void>; readonly open: () => void } {
  let open = (): void => {}
  const opened = new Promise<void>((resolve) => (open = resolve))
  onTestFinished(() => open())
  return { opened, open }
}
