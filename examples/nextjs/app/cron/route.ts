import { findAlerts } from 'billonce/admin'
import { isCronJob } from '@/lib/auth'
import { journal, payments } from '@/lib/billing'
import { notifyTeam } from '@/lib/team'

export async function GET(request: Request) {
  if (!isCronJob(request)) return new Response(null, { status: 401 })
  try {
    const { remaining } = await payments.resume({ dueOnly: true, timeLimitMs: 20_000 })
    const alerts = await findAlerts(journal)
    if (alerts.length > 0) await notifyTeam('Billing needs attention. Run: npx billonce alerts')
    return Response.json({ remaining, alerts: alerts.length })
  } catch (error) {
    await notifyTeam(`The billing job has failed: ${String(error)}`)
    throw error
  }
}
