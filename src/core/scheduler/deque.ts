/**
 * A list from which both ends can be taken in constant time, on average. On a long array, `shift()` moves every other
 * item, so sending a backlog would take quadratic time.
 */
export class Deque<T> {
  #slots: T[]
  /** The slots before this one hold items that `shift` has already returned. */
  #start = 0

  /** @param items the deque takes this array over */
  constructor(items: T[] = []) {
    this.#slots = items
  }

  get length(): number {
    return this.#slots.length - this.#start
  }

  get(index: number): T | undefined {
    return this.#slots[this.#start + index]
  }

  toArray(): T[] {
    return this.#slots.slice(this.#start)
  }

  push(item: T): void {
    this.#slots.push(item)
  }

  pop(): T | undefined {
    return this.length > 0 ? this.#slots.pop() : undefined
  }

  shift(): T | undefined {
    const item = this.get(0)
    this.#start += 1

    // Free the used slots once they are half of the array, so that each `shift` pays for copying one item.
    if (this.#start >= this.length) {
      this.#slots = this.toArray()
      this.#start = 0
    }

    return item
  }

  /** Inserts the item after the last one that matches, or else at the front. The cost grows with the items behind it. */
  insertAfterLast(item: T, matches: (other: T) => boolean): void {
    const slot = this.#slots.findLastIndex((other, at) => at < this.#start || matches(other))
    this.#slots.splice(slot + 1, 0, item)
  }

  /** The cost grows with the items behind this one. */
  moveToEnd(index: number): void {
    this.#slots.push(...this.#slots.splice(this.#start + index, 1))
  }
}
