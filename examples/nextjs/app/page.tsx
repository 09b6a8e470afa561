import { listActivity } from 'billonce/credits'
import { describeAnswer } from 'billonce/stripe'
import { BalanceCard, PackCard, PlanCard } from '@/components/cards'
import { Header } from '@/components/header'
import { History } from '@/components/history'
import { Refresh } from '@/components/refresh'
import { Writer } from '@/components/writer'
import { requireUser } from '@/lib/auth'
import { credits, payments } from '@/lib/billing'
import { findActiveSubscription } from '@/lib/db'

export default async function Home({ searchParams }: PageProps<'/'>) {
  const { name, customer } = await requireUser()
  const query = await searchParams
  const before = /^[1-9]\d{0,9}$/.test(String(query.before)) ? Number(query.before) : undefined

  // This comes first, because finding an order paid also grants its credits and saves its plan.
  const notice = typeof query.order === 'string' ? await describeOrder(query.order, customer) : undefined
  // Before the balance: if a pack is granted in between, the button leads to that paid order, not to a new one.
  const packOrderId = await payments.nextOrderId(`pack:${customer}`, { used: 'fulfilled' })
  const [balance, activity, subscription] = await Promise.all([
    credits.balance(customer),
    listActivity(credits, customer, { limit: 8, before }),
    findActiveSubscription(customer),
  ])
  const isAnswerRunning = balance.held > 0 || activity.rows.some((row) => row.status === 'open')
  const isBackFromStripe = 'order' in query || 'portal' in query

  return (
    <>
      <Header name={name} />
      <main className="workspace">
        {notice && (
          <p role="status" className="notice">
            {notice.message}
          </p>
        )}
        <Writer />
        <aside aria-label="Billing">
          <BalanceCard {...balance} />
          <PlanCard subscription={subscription} />
          <PackCard orderId={packOrderId} />
        </aside>
        <History {...activity} isFirstPage={before === undefined} />
      </main>
      {notice?.pollAfterMs && <Refresh everyMs={notice.pollAfterMs} />}
      {isAnswerRunning && <Refresh everyMs={2000} />}
      {/* The webhook for a change in the portal, or a slow callback, can be later than the customer. */}
      {isBackFromStripe && <Refresh key={notice?.message} everyMs={2000} times={5} />}
    </>
  )
}

async function describeOrder(orderId: string, customer: string) {
  const [, owner] = orderId.split(':') // such as pack:cus_7:1 or plan:cus_7:1
  return owner === customer ? describeAnswer(await payments.find(orderId)) : undefined
}
