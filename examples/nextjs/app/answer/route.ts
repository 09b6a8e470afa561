import { requireUser } from '@/lib/auth'
import { credits } from '@/lib/billing'
import { generate, MAX_COST, toResponse } from '@/lib/model'

export async function POST(request: Request) {
  const { customer } = await requireUser()
  const { id, prompt } = await request.json()
  const hold = await credits.hold(customer, MAX_COST, { operationId: `answer:${id}`, description: prompt })
  if (hold.status !== 'held') return Response.json(hold, { status: hold.status === 'insufficient' ? 402 : 409 })
  let tokens = 0
  const stream = hold.track(generate(prompt, request.signal), (part) => {
    if (part.type === 'error' || part.type === 'abort') throw new Error('The answer broke off.')
    if (part.type === 'text-delta' || part.type === 'reasoning-delta') tokens += part.text.length / 4 // an estimate
    if (part.type === 'finish') tokens = part.totalUsage.totalTokens ?? tokens
    return Math.ceil(tokens)
  })
  return toResponse(stream)
}
