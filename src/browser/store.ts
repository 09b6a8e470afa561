import { isReactNative } from '../core/react-native.ts'
import { wakeListeners } from '../core/wake.ts'

/** How often a visible page polls the journal for the changes of other tabs. */
export const POLL_INTERVAL_MS = 2_000

/** A value that changes. It follows Svelte's store contract (https://svelte.dev/docs/svelte/stores#Store-contract). */
export interface Store<State> {
  /** Returns the current state. It is the same object until the state changes. */
  readonly getState: () => State
  /**
   * Calls the listener with the current state at once, and again after every change. The state is kept up to date only
   * while there is a listener. On a server, nothing is read or sent.
   *
   * @returns a function that unsubscribes
   */
  readonly subscribe: (listener: (state: State) => void) => () => void
}

/** Detects server rendering. `subscribe` has to check this, because Svelte also subscribes to stores on a server. */
export function isServer(): boolean {
  return typeof document === 'undefined' && !isReactNative()
}

export function isPageHidden(): boolean {
  return globalThis.document?.visibilityState === 'hidden'
}

/**
 * Calls the listener when the page is hidden, shown or focused, and on `wakeClients()`. Another window may have changed
 * the journal by then.
 *
 * @returns a function that unsubscribes
 */
export function watchPage(listener: () => void): () => void {
  const page: Document | undefined = globalThis.document
  const setListeners = (method: 'addEventListener' | 'removeEventListener'): void => {
    page?.[method]('visibilitychange', listener)
    for (const type of ['pageshow', 'focus']) page?.defaultView?.[method](type, listener)
  }

  setListeners('addEventListener')
  wakeListeners.add(listener)

  return () => {
    setListeners('removeEventListener')
    wakeListeners.delete(listener)
  }
}

/** Compares two states of a tagged union, field by field. */
export function isSameState<State extends object>(one: State, other: State): boolean {
  return Object.entries(one).every(([name, value]) => value === other[name as keyof State])
}
