/**
 * Imitates a database's pool, or a server's workers: runs `size` pieces of work at a time.
 *
 * @param timeoutMs after this time in the queue, a caller gets an error
 */
export function createPool(size: number, timeoutMs = Infinity): (work: () => Promise<unknown>) => Promise<void> {
  const queue = new Set<() => void>()
  let free = size

  const waitForTurn = (): Promise<void> =>
    new Promise((resolve, reject) => {
      queue.add(resolve)
      const giveUp = (): unknown => queue.delete(resolve) && reject(new Error('No connection is free.'))
      if (timeoutMs < Infinity) setTimeout(giveUp, timeoutMs)
    })

  return async (work) => {
    if (free > 0) free -= 1
    else await waitForTurn()
    await work()

    const [next] = queue
    if (!next) return void (free += 1)
    queue.delete(next)
    next()
  }
}
