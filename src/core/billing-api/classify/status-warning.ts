/** Logs how a charge with an unknown status has counted. Either way of counting it can be wrong, and cost money. */
import { describeStatusField, isPaidWithoutStatus } from '../../model/response/charge-status.ts'
import type { StatusField, StatusReading } from '../../model/response/charge-status.ts'
import type { Statuses } from '../../model/response/receipt-status.ts'
import type { Receipt } from '../../model/response/verdict.ts'
import { warnOnce } from '../../util/warn-once.ts'

/** A server can send a new value with each charge, which must not fill the log or the memory. */
const MAX_WARNINGS = 50
const warnings = new Set<string>()

const MAP_IT = "Add its meaning to the dialect's statuses."

export function warnOfUnknownStatus({ isKnown, meaning, field }: StatusReading): void {
  if (isKnown) return

  if (meaning === 'applied') {
    warn(field, `was counted as paid. ${MAP_IT} To hold every unknown status, also add '*': 'processing'.`)
  } else {
    const nextStep = field.name === 'paid' ? "If it is paid, use read instead of '*' in statuses." : MAP_IT
    warn(field, `was counted as accepted, not as paid, so it needs a look-up or a webhook. ${nextStep}`)
  }
}

/** It does not advise `'': 'succeeded'`, which would also ship a charge with `state: 'failed'`, without a warning. */
export function warnOfMissingStatus(receipt: Receipt, kind: string, statuses: Statuses): void {
  if (!isPaidWithoutStatus(receipt, kind, statuses)) return

  warnOnce(
    "a charge without a status was counted as paid, despite '*'. Use apiDialect with read to say which response means paid, and keep the old dialect after it in an array.",
  )
}

export function warnOfEvidenceStatus(field: StatusField): void {
  warn(field, `was counted as paid, because its evidence says "applied". ${MAP_IT}`)
}

function warn(field: StatusField, result: string): void {
  if (warnings.size >= MAX_WARNINGS) return

  const warning = `a charge with ${describeStatusField(field)} ${result}`
  warnings.add(warning)
  warnOnce(warning)
}
