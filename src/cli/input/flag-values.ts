/** Parsers for flag values, in the form that commander expects. */
import { InvalidArgumentError } from 'commander'
import { parseDurationMs } from '../output/format.ts'
import { SHOWN_STATES } from '../output/row.ts'
import type { ShownState } from '../output/row.ts'
import { parseDateMs } from './date.ts'

export function parseDurationArg(text: string): number {
  const ms = parseDurationMs(text)
  if (ms === undefined) throw new InvalidArgumentError('It must be a duration such as 90s, 15m, 2h, 3d or 1w.')
  return ms
}

export function parseIntegerArg(text: string): number {
  if (!/^\d{1,9}$/.test(text)) throw new InvalidArgumentError('It must be a whole number.')
  return Number(text)
}

export function parseRevisionArg(text: string): number {
  const revision = parseIntegerArg(text)
  if (revision < 1) throw new InvalidArgumentError('Revisions start at 1.')
  return revision
}

export function parseDaysArg(text: string): number {
  if (!/^\d{1,5}(?:\.\d+)?$/.test(text)) throw new InvalidArgumentError('It must be a number of days.')
  return Number(text)
}

export function parseDateArg(text: string): number {
  const ms = parseDateMs(text)
  if (ms === undefined) throw new InvalidArgumentError('It must be a date such as 2026-11-01 or a time in ISO 8601.')
  return ms
}

export function parseStatesArg(text: string): readonly ShownState[] {
  return text.split(',').map((given) => {
    const state = SHOWN_STATES.find((known) => known === given.trim())
    if (!state) throw new InvalidArgumentError(`${given.trim()} is not a state. States: ${SHOWN_STATES.join(', ')}.`)
    return state
  })
}

export function appendArg(text: string, previous: readonly string[] | undefined): readonly string[] {
  return [...(previous ?? []), text]
}
