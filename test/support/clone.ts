const clones = new WeakMap<object, object[]>()

/**
 * Clones a request or response whose original is read later. On Node 22.13, a clone that is garbage collected makes the
 * original's body unusable, so this one lives as long as the original.
 */
export function cloneAndKeep<T extends { clone(): T }>(original: T): T {
  const clone = original.clone()
  clones.set(original, [...(clones.get(original) ?? []), clone])
  return clone
}
