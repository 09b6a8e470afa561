/** Whether background delivery is switched on, and for which entries. Only loop.ts changes it. */
export class Activity {
  /** The number of `start()` calls that have not been stopped. */
  starts = 0
  /**
   * What is sent while `start()` is not active, until none of it is left: the entries of this client's own calls, for
   * which the journal is never scanned, or all entries.
   */
  coverage: 'nothing' | 'own' | 'all' = 'nothing'
  #halt = new AbortController()
  readonly #closing: AbortSignal

  constructor(closing: AbortSignal) {
    this.#closing = closing
  }

  get isStarted(): boolean {
    return this.starts > 0
  }

  get isActive(): boolean {
    return !this.#closing.aborted && (this.isStarted || this.coverage !== 'nothing')
  }

  get canScan(): boolean {
    return this.isActive && (this.isStarted || this.coverage === 'all')
  }

  /** Fires when background delivery stops. Work keeps the signal that it began with, so a restart does not revive it. */
  get signal(): AbortSignal {
    return this.#halt.signal
  }

  halt(): void {
    this.#halt.abort()
  }

  /** Replaces the signal if it has fired. */
  renewSignal(): void {
    if (this.#halt.signal.aborted) this.#halt = new AbortController()
  }
}
