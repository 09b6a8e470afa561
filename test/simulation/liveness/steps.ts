/** The parts of hand-written plans. */
import { DAY_MS, MINUTE_MS } from './plan.ts'
import type { Conditions, Setting, Step, WriteStep } from './plan.ts'

export const set = (conditions: Partial<Conditions>): Step => ({ do: 'set', ...conditions })
export const wait = (ms: number): Step => ({ do: 'wait', ms })
export const write = (count: number, more: Partial<WriteStep> = {}): Step[] => [
  { do: 'write', count, kind: 'usage', tenant: 0, background: true, ...more },
  wait(MINUTE_MS),
]
export const SERVER: Setting = {
  platform: 'server',
  operationIds: 'local',
  keyRetentionMs: 30 * DAY_MS,
  tenants: 1,
  signsBody: false,
  runner: 'start',
}
