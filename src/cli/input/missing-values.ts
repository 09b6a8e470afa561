/**
 * Commander takes the word after an option as its value, even if that word is a flag
 * (https://github.com/tj/commander.js#common-option-types-boolean-and-value). So in `--why $REASON --dry-run`, an empty
 * variable would turn a dry run into a real one.
 */
import type { Command, Option } from 'commander'
import { usageError } from '../errors.ts'

/**
 * Throws a usage error if an option that takes a value is followed by a flag. Other values that start with a hyphen
 * stay valid, such as the operation ID `-v7`, or `-` for stdin.
 */
export function assertOptionsHaveValues(program: Command, args: readonly string[]): void {
  // Include the long flags of all commands: `--dry-run` must not become the reason in a command that has no dry run.
  const longFlags = new Set(['help', ...listAllOptions(program).map((option) => normalize(option.name()))])
  const options = [...program.options]
  const findOption = (word: string): Option | undefined =>
    options.find(({ long, short }) => [long, short].includes(word))
  const isFlag = (word: string): boolean =>
    word.startsWith('--') ? longFlags.has(normalize(word)) : word === '-h' || findOption(word) !== undefined

  let command = program
  let needsValue: Option | undefined
  for (const word of args) {
    if (needsValue && isFlag(word)) {
      // The rest of the word may be a secret, as in --header=….
      const flag = word.replace(/=.*/s, '')
      throw usageError(
        `${needsValue.long} needs a value, but is followed by ${flag}. If that is the value, write ${needsValue.long}=${flag}. Nothing was changed.`,
      )
    }
    if (needsValue) needsValue = undefined
    else if (word === '--') return
    else if (findOption(word)?.required) needsValue = findOption(word)
    else {
      const subcommand = command.commands.find((one) => one.name() === word)
      command = subcommand ?? command
      options.push(...(subcommand?.options ?? []))
    }
  }
}

function listAllOptions(command: Command): Option[] {
  return [...command.options, ...command.commands.flatMap(listAllOptions)]
}

/** Drops an attached value, hyphens and case, so that a misspelled `--dryRun` counts as a flag too. */
function normalize(flag: string): string {
  return flag.replaceAll(/=.*|-/gs, '').toLowerCase()
}
