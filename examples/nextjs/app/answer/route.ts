import { waitUntil } from '@vercel/functions'
import { createUIMessageStreamResponse, streamText, toUIMessageStream, wrapLanguageModel } from 'ai'
import { creditsMiddleware, InsufficientCreditsError } from 'billonce/ai'
import { requireUser } from '@/lib/auth'
import { credits } from '@/lib/billing'
import { fakeModel } from '@/lib/fake-model'
import { formatNumber } from '@/lib/format'
import { MAX_PROMPT_LENGTH, TOKEN_PRICE } from '@/lib/products'

export async function POST(request: Request) {
  const { customer } = await requireUser()
  const prompt = await request.text()
  if (prompt === '' || prompt.length > MAX_PROMPT_LENGTH) return new Response(null, { status: 400 })

  const model = wrapLanguageModel({
    model: fakeModel, // or any model of the AI SDK
    middleware: creditsMiddleware({ credits, account: customer, price: TOKEN_PRICE, description: prompt, waitUntil }),
  })
  const { stream } = streamText({
    model,
    instructions: 'Write a short launch announcement for the product that the user describes.',
    prompt,
    maxOutputTokens: 300,
    abortSignal: request.signal, // without it, a stopped answer is written and billed to its end
  })
  return createUIMessageStreamResponse({ stream: toUIMessageStream({ stream, onError: describeError }) })
}

function describeError(error: unknown) {
  return error instanceof InsufficientCreditsError
    ? `You need ${formatNumber(error.required)} credits to start. Subscribe, or buy a pack.`
    : 'The answer failed. The history shows what it has cost.'
}
