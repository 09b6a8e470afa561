/** The ledger's rules on one account in memory. */
import type { CreditEntry } from '../../../src/addons/credits/results.ts'
import { applyCall, listNeededKeys } from '../../../src/addons/credits/rules.ts'
import type { Call } from '../../../src/addons/credits/rules.ts'
import { EMPTY_ACCOUNT } from '../../../src/addons/credits/state.ts'
import type { Operation } from '../../../src/addons/credits/state.ts'

/** Stores JSON like the tables, and gives a call only the operations that it asks for. */
export class MemoryLedger {
  nowMs = 0
  readonly entries: CreditEntry[] = []
  #account = JSON.stringify(EMPTY_ACCOUNT)
  readonly #operations = new Map<string, string>()

  preview<C extends Call>(call: C) {
    const operations = new Map<string, Operation | undefined>()
    const state = { account: JSON.parse(this.#account) as typeof EMPTY_ACCOUNT, operations }
    for (let size = -1; size < operations.size;) {
      size = operations.size
      for (const key of listNeededKeys(state, call, this.nowMs))
        operations.set(key, (JSON.parse(this.#operations.get(key) ?? 'null') as Operation | null) ?? undefined)
    }
    return applyCall(state, call, this.nowMs)
  }

  call(call: Call): unknown {
    try {
      const { account, changed, entries, result } = this.preview(call)
      this.#account = JSON.stringify(account)
      for (const [key, operation] of changed) this.#operations.set(key, JSON.stringify(operation))
      this.entries.push(...entries)
      return result
    } catch (error) {
      return { error: (error as Error).name }
    }
  }
}
