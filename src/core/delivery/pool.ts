/**
 * Runs work with limited concurrency, for passes over the journal.
 */

/**
 * Runs `work` for each item, in order, and at most `most()` at the same time. Resolves when all are done. `work` must
 * not reject.
 */
export async function forEachOf<T>(
  items: AsyncIterable<T>,
  most: () => number,
  work: (item: T) => Promise<void>,
): Promise<void> {
  const working = new Set<Promise<void>>()
  for await (const item of items) {
    while (working.size > 0 && working.size >= most()) await Promise.race(working)
    const one: Promise<void> = work(item).finally(() => working.delete(one))
    working.add(one)
  }
  await Promise.all(working)
}
