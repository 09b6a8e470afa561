/**
 * The application's `isOwed`, in a quarter of the histories. An invoice may be voided whenever it is asked about, and then
 * stays void. Until the faults end, the function may also be slow, throw or hang.
 */
import type { BillingClientOptions } from 'billonce'
import { seeded } from '../support/seeded.ts'
import type { Process } from './process.ts'

const FAULTS = ['is slow', 'throws', 'hangs'] as const
export const OWED_ANSWERS = [...FAULTS, 'true', 'false'] as const

/** A `false` that a process has got in time. `requests` is how many had been sent by then. */
interface Denial {
  readonly by: Process
  readonly operation: string
  readonly requests: number
}

export class Invoices {
  readonly denials: Denial[] = []
  isHealed = false
  readonly #isUsed: boolean
  readonly #voided = new Set<string>()
  readonly #random: () => number
  readonly #happened: string[]

  constructor(seed: number, happened: string[]) {
    this.#isUsed = seed % 4 === 3
    this.#random = seeded(seed + 4)
    this.#happened = happened
  }

  /** The option for a process that does not exist yet. */
  createOption(getProcess: () => Process): Pick<BillingClientOptions, 'isOwed'> {
    return this.#isUsed ? { isOwed: ({ operationId }) => this.#answer(getProcess(), operationId) } : {}
  }

  async #answer(by: Process, operation: string): Promise<boolean> {
    const fault = this.isHealed ? undefined : FAULTS[Math.floor(this.#random() * 12)]
    if (fault) this.#happened.push(`isOwed ${fault}`)
    if (fault === 'is slow') await new Promise<void>((resolve) => by.place.machine.timer(3000, resolve))
    if (fault === 'hangs' || !by.isAlive) return await new Promise<never>(() => {})
    if (fault === 'throws') throw new Error('The database is away.')

    if (this.#random() < 0.4) this.#voided.add(operation)
    const isOwed = !this.#voided.has(operation)
    if (!isOwed) this.denials.push({ by, operation, requests: by.network.requests.length })

    this.#happened.push(`isOwed ${isOwed}`)
    by.note(`isOwed returns ${isOwed} for ${operation}`)
    return isOwed
  }
}
