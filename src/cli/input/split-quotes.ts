/**
 * cmd on Windows groups words only by double quotes. There, `--why 'only order-2 was paid'` is the reason `'only` and
 * three more arguments, so `evidence` would decide order-2 as well.
 */
import type { Command } from 'commander'
import { usageError } from '../errors.ts'

/** One word that opens a single quote without closing it. A value with a space, such as `'til Monday`, was not split. */
const OPENS_QUOTE = /^'(?:\S*[^\s'])?$/

/** Throws a usage error if `--by` or `--why` opens a single quote that a later positional argument closes. */
export function assertQuotesNotSplit(command: Command, argv: readonly string[]): void {
  for (const [index, word] of argv.entries()) {
    const [, flag, attachedValue] = /^(--by|--why)(?:=(.*))?$/s.exec(word) ?? []
    if (flag === undefined || !OPENS_QUOTE.test(attachedValue ?? argv[index + 1] ?? '')) continue

    const laterArguments = argv.slice(index + 1).filter((later) => command.args.includes(later))
    if (laterArguments.some((argument) => argument.endsWith("'"))) {
      throw usageError(
        `The value of ${flag} was split into several arguments, because your shell does not group words by single quotes. Use double quotes: ${flag} "two words". Nothing was changed.`,
      )
    }
  }
}
