/** Reports stuck sales to the server, and records which of them support has booked. */
import { findAlerts, listEntries, recordEvidence } from 'billonce/admin'
import { api } from './api.ts'
import { billing, createTill, scope } from './till.ts'
import { notifyTeam, session } from './your-code.ts'

// A client sees only its own scope. Those of the other cashiers are never started, so they send nothing.
const tills = { [scope]: billing }
const getTill = (scope: string) => (tills[scope] ??= createTill(scope))

export async function report() {
  await billing.resume({ timeLimitMs: 60_000 }) // a sale that only lacked a network is not stuck
  const stuck = []
  for (const alert of await findAlerts(billing, { endpoint: api.endpoint })) {
    if (!('key' in alert) || alert.reason === 'callback-due') {
      notifyTeam(JSON.stringify(alert)).catch(console.error) // a damaged journal, or your handler keeps failing
      continue
    }
    const filter = { kind: alert.kind, operationId: alert.operationId, includeRequest: true }
    for await (const { key, request } of listEntries(getTill(alert.scope), filter)) {
      if (key === alert.key) stuck.push({ key, alert, request })
    }
  }
  if (stuck.length > 0) await session.refresh()
  while (stuck.length > 0) {
    const response = await fetch(`${api.baseUrl}/reports`, {
      method: 'POST',
      headers: { authorization: `Bearer ${session.token}`, 'content-type': 'application/json' },
      body: JSON.stringify(stuck.splice(0, 20)),
    })
    if (!response.ok) throw new Error(`The report got status ${response.status}.`)
    for (const { scope, key, id } of (await response.json()).booked) {
      const booked = { source: 'decision', by: 'support', why: 'booked', found: 'applied', receipt: { id } } as const
      const outcome = await recordEvidence(getTill(scope), { key }, booked)
      // The first decision only contradicts a rejection. The second overrules it.
      if (outcome.status !== 'succeeded') await recordEvidence(getTill(scope), { key }, booked)
    }
  }
}
report().catch(console.error)
setInterval(() => void report().catch(console.error), 20 * 60_000)
