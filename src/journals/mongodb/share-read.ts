/**
 * Lets the calls of one tick share one read, with the first call's arguments. With a command each, thousands of
 * concurrent calls would time out.
 *
 * No call joins a read that has already started. Its result could be from before a `prune`, and on a serverless host,
 * it never arrives if the request that started it has ended.
 */
export function shareRead<Args extends unknown[], T>(
  read: (...args: Args) => Promise<T>,
): (...args: Args) => Promise<T> {
  let next: Promise<T> | undefined

  return (...args) =>
    (next ??= Promise.resolve().then(() => {
      next = undefined
      return read(...args)
    }))
}
