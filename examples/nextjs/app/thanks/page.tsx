import { describeAnswer } from 'billonce/stripe'
import { getUser } from '@/lib/auth'
import { payments } from '@/lib/payments'

export default async function Thanks({ searchParams }: PageProps<'/thanks'>) {
  const [{ order }, user] = await Promise.all([searchParams, getUser()])
  // Anyone can type this URL, so show only the user's own orders.
  const isOwn = typeof order === 'string' && new RegExp(`^(pack|plan):${user?.id}:\\d{1,9}$`).test(order)
  const state = user && isOwn ? describeAnswer(await payments.find(order)) : undefined
  return (
    <>
      {state?.pollAfterMs && <meta httpEquiv="refresh" content={String(Math.ceil(state.pollAfterMs / 1000))} />}
      <h1>Your order</h1>
      <p role="status">{state?.message ?? 'Your account shows what you have bought.'}</p>
      <a href="/">Go to your account</a>
    </>
  )
}
