/**
 * A *group* is the writes of which a server may keep only the one that arrives last: one customer's usage of one meter,
 * or the PUT and PATCH writes to one path. Nothing in an event says whether its meter adds up, or keeps the last value.
 */
import { isDevice } from '../../device.ts'
import type { JournalEntry } from '../../model/entry/entry.ts'
import type { WriteContext } from '../context.ts'

/** @returns `undefined` if the entry belongs to no group */
export function getGroupId({ billingApi }: WriteContext, entry: JournalEntry): string | undefined {
  const { dialect, expected, kind, request, subject } = entry
  const { summedMeters } = billingApi.settings
  const isUsage = kind === 'usage'

  const isCounterSum = entry.window.names === 'unique'
  if (isUsage && (isCounterSum || summedMeters === 'all' || summedMeters?.includes(subject ?? ''))) return undefined

  // Usage that names no customer may belong to many. A device's user may leave while an event waits.
  const isCustomerUsage = isUsage && expected['customer'] !== undefined && !isDevice()
  if (!isCustomerUsage && !isUpdate(entry)) return undefined

  return JSON.stringify([kind, dialect.name, subject, expected['customer'], isCustomerUsage || request.path])
}

/** Whether the request's method says that it replaces a value. */
export function isUpdate({ kind, request }: JournalEntry): boolean {
  return request.method !== 'POST' && kind !== 'charge'
}
