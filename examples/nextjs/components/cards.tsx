import type { Balance } from 'billonce/credits'
import { buyPack, openPortal, subscribe } from '@/app/actions'
import type { Subscription } from '@/lib/db'
import { formatDay, formatNumber, formatPrice } from '@/lib/format'
import { findPlan, MONTHLY, PACK, PLANS, YEARLY } from '@/lib/products'
import { ActionButton } from './action-button'

export function BalanceCard({ available, held, nextExpiry }: Balance) {
  return (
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
  )
}

export function PlanCard({ subscription }: { subscription: Subscription | undefined }) {
  const plan = findPlan(subscription?.price)
  return (
    <section className="card">
      {subscription && plan ? (
        <>
          <h2>
            Pro <span className="badge">Your plan</span>
            <span className="price">
              {formatPrice(plan.cents)} a {plan.interval}
            </span>
          </h2>
          <p className="muted">
            {formatNumber(plan.credits)} credits for each paid {plan.interval}. {describeRenewal(subscription)}
          </p>
        </>
      ) : (
        <>
          <h2>Pro</h2>
          <p className="muted">
            {formatNumber(MONTHLY.credits)} credits a month, or {formatNumber(YEARLY.credits)} a year. They expire ten
            days after that period.
          </p>
        </>
      )}
      {PLANS.map(({ price, cents, interval }) => (
        <ActionButton
          key={price}
          action={subscribe.bind(null, price)}
          label={`Subscribe for ${formatPrice(cents)} a ${interval}`}
          isHidden={plan !== undefined}
        />
      ))}
      <ActionButton action={openPortal} label="Manage billing" className={plan ? 'secondary' : 'link'} />
    </section>
  )
}

function describeRenewal({ status, cancelAt, periodEnd }: Subscription) {
  if (status === 'past_due') return 'Your last payment failed. Please check your payment method.'
  return cancelAt ? `Ends on ${formatDay(cancelAt)}.` : `Renews on ${formatDay(periodEnd)}.`
}

export function PackCard({ orderId }: { orderId: string }) {
  return (
    <section className="card">
      <h2>
        Pack <span className="price">{formatPrice(PACK.cents)} once</span>
      </h2>
      <p className="muted">{formatNumber(PACK.credits)} credits that never expire.</p>
      <ActionButton action={buyPack.bind(null, orderId)} label="Buy a pack" className="secondary" />
    </section>
  )
}
