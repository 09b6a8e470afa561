/** The flags with which several commands select entries. */
import type { Command } from 'commander'
import type { EntryFilter } from '../journal/scan.ts'
import { SHOWN_STATES } from '../output/row.ts'
import type { ShownState } from '../output/row.ts'
import { parseDurationArg, parseRevisionArg, parseStatesArg } from './flag-values.ts'
import { parseEndpointFlag } from './url.ts'

export interface FilterFlags {
  readonly endpoint?: string
  readonly scope?: string
  readonly kind?: string
  readonly state?: readonly ShownState[]
  readonly operation?: string
  readonly olderThan?: number
}

export function addFilterFlags(command: Command): Command {
  return addGroupFlags(command)
    .option('--kind <kind>', 'charge, usage, credits, or a kind of your own')
    .option('--state <states>', `one or more, separated by commas: ${SHOWN_STATES.join(', ')}`, parseStatesArg)
    .option('--operation <id>', 'only this operationId')
    .option('--older-than <duration>', 'only entries older than this, such as 90s, 15m, 2h, 3d or 1w', parseDurationArg)
}

export function toEntryFilter({ endpoint, scope, kind, state, operation, olderThan }: FilterFlags): EntryFilter {
  return { endpoint, scope, kind, states: state, operation, olderThanMs: olderThan }
}

export type AlertFlags = Pick<FilterFlags, 'endpoint' | 'scope' | 'olderThan'>

export function addAlertFlags(command: Command): Command {
  return addGroupFlags(command).option(
    '--older-than <duration>',
    'how long a delivery, callback or webhook may take (default: 30m)',
    parseDurationArg,
  )
}

export function addGroupFlags(command: Command): Command {
  return command
    .option('--endpoint <endpoint>', 'only this endpoint, given as a URL or an ID', parseEndpointFlag)
    .option('--scope <scope>', 'only operations of this scope')
}

export function addRefArgument(command: Command): Command {
  return addGroupFlags(
    command.argument('<ref>', 'a key, a key prefix, or an operationId such as order-991 or charge:order-991'),
  )
    .option('--subject <subject>', 'the subject, such as the meter, if several operations share the operationId')
    .option('--revision <n>', 'this revision (default: the latest)', parseRevisionArg)
}
