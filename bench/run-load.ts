/** Starts the steps of loads-child.ts, each in a process of its own with a limited heap. */
import { execFile } from 'node:child_process'
import { copyFileSync, existsSync, mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { fastTmpdir } from '../test/support/fast-tmpdir.ts'
import { removeTree } from '../test/support/files.ts'
import { bundleProgram } from '../test/support/node-program.ts'
import type { LoadOptions, Step } from './loads-child.ts'

export interface Load {
  readonly step: Step
  /** The state of the writes that are in the journal when the step begins. Without it, the journal is empty. */
  readonly given?: 'succeeded' | 'rejected' | 'unknown' | 'pending in many scopes' | undefined
  readonly count: number
  readonly bodyBytes: number
}

/** Fills each kind of journal once, and gives every step a copy. */
export class LoadRunner {
  readonly #heapMb: number
  readonly #folder: string
  readonly #stopping = new AbortController()
  #program: string | undefined

  constructor(heapMb: number) {
    this.#heapMb = heapMb
    this.#folder = mkdtempSync(join(fastTmpdir(), 'billonce-loads-'))
  }

  /** Returns the step's CPU time in milliseconds. Rejects if it exhausts the heap, or misses a write. */
  async run({ step, given, count, bodyBytes }: Load): Promise<number> {
    const folder = mkdtempSync(join(this.#folder, 'step-'))
    const path = join(folder, 'journal.sqlite')

    if (given) {
      const filled = join(this.#folder, `${given}-${count}-${bodyBytes}.sqlite`)
      if (!existsSync(filled)) await this.#spawn({ step: `fill with ${given}`, path: filled, count, bodyBytes })
      for (const suffix of ['', '.keys']) copyFileSync(filled + suffix, path + suffix)
    }

    try {
      return await this.#spawn({ step, path, count, bodyBytes })
    } finally {
      removeTree(folder)
    }
  }

  /** Stops any step that is still running, and removes the journals. */
  close(): void {
    this.#stopping.abort()
    removeTree(this.#folder)
  }

  async #spawn(options: LoadOptions): Promise<number> {
    this.#program ??= await bundleProgram(join(import.meta.dirname, 'loads-child.ts'))
    const args = [`--max-old-space-size=${this.#heapMb}`, this.#program, JSON.stringify(options)]
    const { stdout } = await promisify(execFile)(process.execPath, args, { signal: this.#stopping.signal })
    return Number(stdout)
  }
}
