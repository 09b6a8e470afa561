import type { ReactNode } from 'react'
import { createRoot } from 'react-dom/client'
import { Panel } from './panel.tsx'
import { PaymentForm } from './payment-form.tsx'

const order = new URLSearchParams(location.search).get('order') ?? ''
const amount = Number(document.body.dataset['total'])

render('checkout', <PaymentForm order={order} amount={amount} />)
render('panel', <Panel order={order} />)

function render(id: string, content: ReactNode): void {
  const container = document.getElementById(id)
  if (container) createRoot(container).render(content)
}
