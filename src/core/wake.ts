/** The wake-up for runtimes without page events. */

/** Shared by all clients, because the network and the app's state are the device's. */
export const wakeListeners: Set<() => void> = /* @__PURE__ */ new Set()

/**
 * Tells every client that the app is in the foreground or online again, so that waiting writes are tried at once instead
 * of after their back-off. React Native needs this; in a browser, clients listen to the page's events themselves. A
 * wrong or repeated call is harmless.
 *
 * @example
 * AppState.addEventListener('change', (state) => {
 *   if (state === 'active') wakeClients()
 * })
 */
export function wakeClients(): void {
  // A copy, because a listener may subscribe again.
  for (const wake of Array.from(wakeListeners)) wake()
}
