import type { CreditEntry, HistoryPage } from 'billonce/credits'
import Link from 'next/link'
import { formatChange, formatNumber, formatTime } from '@/lib/format'

const LABELS: Record<CreditEntry['kind'], string> = {
  grant: 'Credits added',
  consume: 'Credits spent',
  hold: 'Reserved for an answer',
  settle: 'Answer finished',
  close: 'Answer stopped',
  timeout: 'Answer stopped',
  release: 'Answer failed',
  revoke: 'Pack refunded or disputed',
  refund: 'Pack credits returned',
  expire: 'Credits expired',
}

interface Props extends HistoryPage {
  isFirstPage: boolean
}

export function History({ entries, next, isFirstPage }: Props) {
  return (
    <section className="card history">
      <h2>History</h2>
      {entries.length === 0 ? (
        <p className="muted">Every change of your credits will be listed here.</p>
      ) : (
        <table>
          <thead>
            <tr>
              <th scope="col">Event</th>
              <th scope="col">Time</th>
              <th scope="col">Change</th>
              <th scope="col">Balance</th>
            </tr>
          </thead>
          <tbody>
            {entries.map(({ id, kind, description, at, amount, balance }) => (
              <tr key={id}>
                <td>
                  {LABELS[kind]} <bdi className="muted">{description}</bdi>
                </td>
                <td className="muted">{formatTime(at)}</td>
                <td className={amount > 0 ? 'gain' : undefined}>{formatChange(amount)}</td>
                <td>{formatNumber(balance)}</td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
      <nav aria-label="Pages of the history">
        {!isFirstPage && (
          <Link href="/" scroll={false}>
            Newest
          </Link>
        )}
        {next !== undefined && (
          <Link href={`/?before=${next}`} scroll={false}>
            Older
          </Link>
        )}
      </nav>
    </section>
  )
}
