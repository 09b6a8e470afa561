import { getUser } from '@/lib/auth'
import { listPurchases } from '@/lib/db'
import { getOrderId } from '@/lib/payments'
import { cancelPlan, signIn } from './account-actions'
import { buy } from './actions'

const CREDITS_PER_PACK = 100

export default async function Account() {
  const user = await getUser()
  if (!user) return <SignIn />
  // Read the order IDs first. If a pack is granted in between, the button leads to that paid order, not to a new one.
  const [planId, packId] = await Promise.all([getOrderId(user, 'plan'), getOrderId(user, 'pack')])
  const purchases = await listPurchases(user)
  const plan = purchases.find(({ isActivePlan }) => isActivePlan)?.subscription
  const credits = purchases.filter(({ subscription }) => subscription === null).length * CREDITS_PER_PACK
  return (
    <>
      <h1>Hello, {user.name}</h1>
      <section>
        <h2>Plan: {plan ? 'Pro' : 'Free'}</h2>
        <p>Pro costs €19.00 a month.</p>
        {plan ? (
          <form action={cancelPlan.bind(null, plan)}>
            <button className="secondary">Cancel the plan</button>
          </form>
        ) : (
          <form action={buy.bind(null, 'plan', planId)}>
            <button>Subscribe</button>
          </form>
        )}
      </section>
      <section>
        <h2>Credits: {credits}</h2>
        <p>A pack of {CREDITS_PER_PACK} credits costs €9.00.</p>
        <form action={buy.bind(null, 'pack', packId)}>
          <button>Buy a pack</button>
        </form>
      </section>
    </>
  )
}

function SignIn() {
  return (
    <form action={signIn}>
      <h1>Sign in</h1>
      <p>Any name works. Use the same name in a second browser to be one customer on two devices.</p>
      <label>
        Name <input name="name" required maxLength={40} />
      </label>
      <button>Sign in</button>
    </form>
  )
}
