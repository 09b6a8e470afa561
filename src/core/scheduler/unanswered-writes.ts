/**
 * Limits what a server that hangs can cost. A write without a key stops only at its timeout, and until then nothing shows
 * an outage. One client has only its `concurrency` in flight, but every tenant would send its own writes meanwhile, and
 * they would all end as `unknown`.
 */
const MAX_UNANSWERED = 8

export class UnansweredWrites {
  /** The writes without a key that are in flight, and have begun since the server's last response. */
  readonly #writes = new Map<string, { readonly scope: string; readonly isCounted: () => boolean }>()

  /** A scope that has none of these writes may exceed the limit, because they may all belong to one bad tenant. */
  isFullFor(scope: string): boolean {
    const scopes = [...this.#writes.values()].flatMap((write) => (write.isCounted() ? write.scope : []))
    return scopes.length >= MAX_UNANSWERED && (scopes.includes(scope) || new Set(scopes).size >= MAX_UNANSWERED)
  }

  /**
   * Call it for a write without a key.
   *
   * @param isCounted for a write that is added before its request is sent
   */
  begin(key: string, scope: string, isCounted: () => boolean = () => true): void {
    this.#writes.set(key, { scope, isCounted })
  }

  /**
   * Call it for any write.
   *
   * @param status the HTTP status, if a response arrived
   * @returns whether the server has responded. A 5xx does not count, because a gateway sends it for a server that hangs
   */
  end(key: string, status: number | undefined): boolean {
    const hasResponded = status !== undefined && status < 500
    if (hasResponded) this.#writes.clear()
    else this.#writes.delete(key)
    return hasResponded
  }
}
