/** Reports unbilled visits to the office, which cannot see this phone's journal. */
import type { BillingClient } from 'billonce'
import { findAlerts } from 'billonce/admin'

/** A day offline is normal. */
const OLDER_THAN_MS = 86_400_000

/** Covers every account on this phone, because a technician who has left never signs in to send her visits. */
export async function reportAlerts(billing: BillingClient): Promise<void> {
  const alerts = await findAlerts(billing, { olderThanMs: OLDER_THAN_MS }).catch((error: unknown) => [
    // Nothing is delivered while the journal cannot be read.
    { reason: 'check-failed', detail: String(error) },
  ])
  // A real app sends them to its error tracker.
  if (alerts.length > 0) await fetch('alerts', { method: 'POST', body: JSON.stringify(alerts) })
}
