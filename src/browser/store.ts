import { isReactNative } from '../core/react-native.ts'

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

/** Compares two states of a tagged union, field by field. */
export function isSameState<State extends object>(one: State, other: State): boolean {
  return Object.entries(one).every(([name, value]) => value === other[name as keyof State])
}
