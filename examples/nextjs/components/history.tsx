import type { ActivityPage, ActivityRow } from 'billonce/credits'
import Link from 'next/link'
import { formatChange, formatTime } from '@/lib/format'

const LABELS: Record<ActivityRow['kind'], string> = {
  grant: 'Credits added',
  job: 'Answer',
  revoke: 'Credits taken back',
  refund: 'Credits returned',
  expire: 'Credits expired',
}

interface Props extends ActivityPage {
  isFirstPage: boolean
}

export function History({ rows, next, isFirstPage }: Props) {
  return (
    <section className="card history">
      <h2>History</h2>
      {rows.length === 0 ? (
        <p className="muted">Every change of your credits will be listed here.</p>
      ) : (
        <table>
          <thead>
            <tr>
              <th scope="col">Event</th>
              <th scope="col">Time</th>
              <th scope="col">Credits</th>
            </tr>
          </thead>
          <tbody>
            {rows.map(({ id, kind, description, at, amount, status }) => (
              <tr key={id}>
                <td>
                  {status === 'open' ? 'Reserved for an answer' : LABELS[kind]}{' '}
                  <bdi className="muted">{description}</bdi>
                </td>
                <td className="muted">{formatTime(at)}</td>
                <td className={amount > 0 ? 'gain' : undefined}>{formatChange(amount)}</td>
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
