/** Validates the input of the ledger's calls. Each error says that no credits have changed. */
import { InvalidInputError, mustBe, throwInvalid } from '../../core/errors.ts'
import { findMissingValue, readName } from '../../core/model/identifiers.ts'
import { NOTHING_CHANGED } from './rules.ts'

/** Names one hold: the `nr`th of an operation. */
export interface HoldName {
  readonly account: string
  readonly operationId: string
  readonly nr: number
}

const MAX_DESCRIPTION_LENGTH = 1000

/** Runs `read`, and completes the message of its `InvalidInputError`. */
export function validate<T>(read: () => T, effect: string = NOTHING_CHANGED): T {
  try {
    return read()
  } catch (error) {
    throw error instanceof InvalidInputError ? new InvalidInputError(error.field, `${error.message} ${effect}`) : error
  }
}

/** Reads an account or an operation ID. With `image:undefined`, every job after the first would be a free repeat. */
export function readId(value: unknown, field: string): string {
  const id = readName(value, field)
  // An email address may contain a word such as `null`.
  const missing = findMissingValue(id.replace(/[^\s:@]+@[^\s:@]+/, 'email'))
  if (missing !== undefined) throwInvalid(field, `contains '${missing}': a value is missing`)
  return id
}

export function readCredits(value: unknown, field: string, min: 0 | 1 = 1): number {
  const isValid = typeof value === 'number' && Number.isSafeInteger(value) && value >= min
  mustBe(isValid, field, `a whole number of credits from ${min} to 2^53 - 1`)
  // Turns -0, as from Math.ceil(-0.2), into 0.
  return value + 0
}

export function readExpiryMs(value: unknown): number | null {
  if (value === undefined) return null
  mustBe(value instanceof Date && !Number.isNaN(value.getTime()), 'expiresAt', 'a valid Date')
  return value.getTime()
}

/** A description is often a user's text, so it is cut and cleaned for PostgreSQL instead of rejected. */
export function readDescription(value: unknown): string | undefined {
  mustBe(value === undefined || typeof value === 'string', 'description', 'a string')
  return value?.slice(0, MAX_DESCRIPTION_LENGTH).replaceAll(/[\0\p{Surrogate}]/gu, '\uFFFD')
}

export function formatHoldId({ account, operationId, nr }: HoldName): string {
  return [account, operationId, nr].map(encodeURIComponent).join(':')
}

export function parseHoldId(value: unknown): HoldName {
  const [, account = '', operationId = '', nr] = /^([^:]+):([^:]+):(\d+)$/.exec(String(value)) ?? []
  try {
    const name = { account: decodeURIComponent(account), operationId: decodeURIComponent(operationId), nr: Number(nr) }
    for (const id of [name.account, name.operationId]) readName(id, 'holdId')
    return name
  } catch {
    return throwInvalid('holdId', 'must be the id of a hold')
  }
}
