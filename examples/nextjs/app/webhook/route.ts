import { after } from 'next/server'
import { isCronJob } from '@/lib/auth'
import { inbox, payments, stripe, types, webhook } from '@/lib/billing'

export async function POST(request: Request) {
  after(() => inbox.resume())
  const stored = await webhook(request.clone(), { account: 'app' })
  return stored.ok ? await payments.handle(request) : stored
}

export async function GET(request: Request) {
  if (!isCronJob(request)) return new Response(null, { status: 401 })
  after(() => Promise.all([inbox.resume(), payments.resume({ dueOnly: true })]))
  const created = { gte: Math.floor(Date.now() / 1000) - 7 * 86_400 }
  return Response.json(await webhook.catchUp(stripe.events.list({ types, created, limit: 100 }), { account: 'app' }))
}
