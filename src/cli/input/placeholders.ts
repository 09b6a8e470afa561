/** Refuses the placeholders of printed commands, so that a step that is pasted whole and unfilled decides nothing. */
import type { Command } from 'commander'
import { usageError } from '../errors.ts'

export function assertNameIsFilled(command: Command): void {
  if (command.getOptionValue('by') === '<you>') throw usageError('Replace <you> with your name. Nothing was changed.')
}

export function requireFilledId(receipt: object): object {
  if ('id' in receipt && receipt.id === '<id>')
    throw usageError('Replace <id> with the ID that the billing API has for this write. Nothing was changed.')
  return receipt
}
