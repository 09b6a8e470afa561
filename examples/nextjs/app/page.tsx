import { ActionButton } from '@/components/action-button'
import { Header } from '@/components/header'
import { History } from '@/components/history'
import { Refresh } from '@/components/refresh'
import { Writer } from '@/components/writer'
import { requireUser } from '@/lib/auth'
import { credits, describeOrder, PACK, payments, PLAN } from '@/lib/billing'
import { hasPlan } from '@/lib/db'
import { formatDay, formatNumber, formatPrice } from '@/lib/format'
import { MAX_COST, MAX_PROMPT_LENGTH } from '@/lib/model'
import { buyPack, openPortal, subscribe } from './actions'

export default async function Home({ searchParams }: PageProps<'/'>) {
  const [{ name, customer }, { order, portal, before }] = await Promise.all([requireUser(), searchParams])
  const notice = typeof order === 'string' ? await describeOrder(order, customer) : undefined
  // Before the balance: if a pack is granted in between, the button leads to that paid order, not to a new one.
  const packId = await payments.nextOrderId(`pack:${customer}`, { used: 'fulfilled' })
  const [{ available, held, nextExpiry }, history, isPro] = await Promise.all([
    credits.balance(customer),
    credits.history(customer, { limit: 8, before: /^[1-9]\d{0,9}$/.test(String(before)) ? Number(before) : undefined }),
    hasPlan(customer),
  ])
  return (
    <>
      <Header name={name} />
      <main className="workspace">
        {notice && (
          <p role="status" className="notice">
            {notice.message}
          </p>
        )}
        <Writer maxLength={MAX_PROMPT_LENGTH} reserve={formatNumber(MAX_COST)} />
        <aside aria-label="Billing">
          <section className="card balance">
            <h2>Credits</h2>
            <output aria-label="Available credits">{formatNumber(available)}</output>
            {held > 0 && <p>Another {formatNumber(held)} are reserved for an answer.</p>}
            {nextExpiry && (
              <p>
                {formatNumber(nextExpiry.amount)} of them expire on {formatDay(nextExpiry.at)}, and are spent first.
              </p>
            )}
          </section>
          <section className="card">
            <h2>
              Pro {isPro && <span className="badge">Your plan</span>}
              <span className="price">{formatPrice(PLAN.cents)} a month</span>
            </h2>
            <p className="muted">
              {formatNumber(PLAN.credits)} credits for each paid month. They expire {PLAN.graceDays} days after that
              month.
            </p>
            <ActionButton action={subscribe} label="Subscribe" isHidden={isPro} />
            <ActionButton action={openPortal} label="Manage billing" className={isPro ? 'secondary' : 'link'} />
          </section>
          <section className="card">
            <h2>
              Pack <span className="price">{formatPrice(PACK.cents)} once</span>
            </h2>
            <p className="muted">{formatNumber(PACK.credits)} credits that never expire.</p>
            <ActionButton action={buyPack.bind(null, packId)} label="Buy a pack" className="secondary" />
          </section>
        </aside>
        <History {...history} isFirstPage={before === undefined} />
      </main>
      {notice?.pollAfterMs && <Refresh everyMs={notice.pollAfterMs} />}
      {held > 0 && <Refresh everyMs={2000} />}
      {/* The customer can be back from Stripe before its webhook is here. */}
      {(order ?? portal) !== undefined && <Refresh key={notice?.message} everyMs={2000} times={5} />}
    </>
  )
}
