/** The panel beside the shop: it injects faults, and shows the order's requests and charges. A real shop has none. */
import { usePayment } from 'billonce/react'
import { useEffect, useState } from 'react'
import { formatDollars } from './money.ts'
import type { Command, Fault, PanelState, TimelineEvent } from './panel-api.ts'

const POLL_MS = 500
const FAULTS: Readonly<Record<Fault, string>> = {
  'lose-response': 'The response to the page is lost',
  'lose-create': 'Stripe’s response to “create” is lost',
  'lose-confirm': 'Stripe’s response to “confirm” is lost',
  'saved-error': 'Stripe fails with 500, and replays it',
  kill: 'The backend is killed during the charge',
}

export function Panel({ order }: { order: string }) {
  const [state, setState] = useState<PanelState>({ armed: [], webhooks: 1, timeline: [] })
  const { refresh } = usePayment({ url: '/billing', order, locale: 'en-US' })
  const update = async (command?: Command): Promise<void> => {
    const response = await fetch(`/panel?order=${order}`, command && { method: 'POST', body: JSON.stringify(command) })
    setState((await response.json()) as PanelState)
    if (command?.type === 'settle') refresh()
  }
  // While the server is down, the panel keeps its last state.
  const send = (command?: Command): void => void update(command).catch(() => {})
  useEffect(() => {
    send()
    const timer = setInterval(send, POLL_MS)
    return () => clearInterval(timer)
  }, [])

  const { armed, webhooks, timeline, stripe } = state
  const debit = stripe?.intents.find(({ status }) => status === 'processing')?.id
  return (
    <>
      <h2>Behind the scenes</h2>
      <fieldset>
        <legend>Break the next payment</legend>
        {(Object.keys(FAULTS) as Fault[])
          .filter((fault) => stripe || fault === 'lose-response')
          .map((fault) => (
            <label key={fault}>
              <input
                type="checkbox"
                checked={armed.includes(fault)}
                onChange={({ target }) => send({ type: 'arm', fault, isOn: target.checked })}
              />{' '}
              {FAULTS[fault]}
            </label>
          ))}
      </fieldset>
      <p className="buttons">
        {stripe && (
          <label>
            Webhooks{' '}
            <select value={webhooks} onChange={({ target }) => send({ type: 'webhooks', times: Number(target.value) })}>
              <option value={1}>once</option>
              <option value={0}>never</option>
              <option value={3}>three times</option>
            </select>
          </label>
        )}
        {stripe && <button onClick={() => send({ type: 'next-day' })}>Expire Stripe’s keys</button>}
        {debit && (
          <>
            <button onClick={() => send({ type: 'settle', intent: debit, result: 'succeeded' })}>
              Settle the debit
            </button>
            <button onClick={() => send({ type: 'settle', intent: debit, result: 'failed' })}>Fail the debit</button>
          </>
        )}
        <a href={`/?order=${order}`} target="_blank">
          Open this order in another tab
        </a>
      </p>
      {stripe ? (
        <dl className="tiles">
          <Tile name="requests" value={String(timeline.filter(({ isRequest }) => isRequest).length)} />
          <Tile name={stripe.charges.length === 1 ? 'charge' : 'charges'} value={String(stripe.charges.length)} />
          <Tile name="charged" value={formatDollars(stripe.charges.reduce((sum, cents) => sum + cents, 0))} />
        </dl>
      ) : (
        <p>
          The charges are in <a href="https://dashboard.stripe.com/test/payments">Stripe’s Dashboard</a>.
        </p>
      )}
      <Timeline events={timeline} />
    </>
  )
}

function Tile({ name, value }: { name: string; value: string }) {
  return (
    <div>
      <dt>{name}</dt>
      <dd>{value}</dd>
    </div>
  )
}

function Timeline({ events }: { events: readonly TimelineEvent[] }) {
  return (
    <section>
      <h3>Timeline</h3>
      {events.length === 0 && <p>No payment has been sent yet.</p>}
      <ol className="timeline">
        {events.map(({ title, key, isRetry, result, tone }, index) => (
          <li key={index} data-tone={tone}>
            <span>{title}</span> <span className="result">{result}</span>{' '}
            {key && (
              <span className="key">
                {isRetry ? <strong>retry, same key</strong> : 'key'} <code title={key}>{shortenKey(key)}</code>
              </span>
            )}
          </li>
        ))}
      </ol>
    </section>
  )
}

/** Keeps both ends, because the keys of one order can share a prefix. */
function shortenKey(key: string): string {
  return `${key.slice(0, 8)}…${key.slice(-8)}`
}
