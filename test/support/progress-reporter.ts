/**
 * A vitest reporter for `./dev`, which sends the other reporters' output to a log. It prints whole lines without escape
 * codes, so that it also works in a pipe.
 */
import { writeSync } from 'node:fs'
import type { Reporter, TestCase, TestModule, TestSpecification } from 'vitest/node'

const INTERVAL_MS = 20_000

// oxlint-disable-next-line import/no-default-export -- vitest loads a reporter's default export
export default class ProgressReporter implements Reporter {
  readonly #step = process.env['BILLONCE_PROGRESS_STEP'] ?? 'tests'
  /** The file descriptor of the real output. */
  readonly #output = Number(process.env['BILLONCE_PROGRESS_FD'] ?? 1)
  #filesDone = 0
  #timer: NodeJS.Timeout | undefined

  onTestRunStart(files: readonly TestSpecification[]): void {
    const startedAtMs = Date.now()

    this.#timer = setInterval(() => {
      const seconds = String(Math.round((Date.now() - startedAtMs) / 1000))
      this.#print(
        `...     ${this.#step.padEnd(32)} ${seconds.padStart(4)} s   ${this.#filesDone} of ${files.length} files`,
      )
    }, INTERVAL_MS).unref()
  }

  onTestCaseResult(test: TestCase): void {
    if (test.result().state === 'failed') this.#print(`failed  ${test.module.relativeModuleId} > ${test.fullName}`)
  }

  onTestModuleEnd(file: TestModule): void {
    this.#filesDone += 1

    // A file can fail without a failed test, if it does not load or a hook throws.
    const [failedTest] = file.children.allTests('failed')
    if (file.state() === 'failed' && !failedTest) this.#print(`failed  ${file.relativeModuleId}`)
  }

  onTestRunEnd(): void {
    clearInterval(this.#timer)
  }

  #print(line: string): void {
    try {
      writeSync(this.#output, `  ${line}\n`)
    } catch {
      // A pipe that is full or closed must not fail the tests. The log has every result.
    }
  }
}
