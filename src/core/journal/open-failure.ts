/** Marks the errors of a journal that could not be opened. Unlike after other failures, the call has stored nothing. */
const openFailures = /* @__PURE__ */ new WeakSet<Error>()

export function markOpenFailure<E extends Error>(error: E): E {
  openFailures.add(error)
  return error
}

export function isOpenFailure(error: unknown): boolean {
  return openFailures.has(error as Error)
}
