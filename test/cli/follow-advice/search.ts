/** A worker whose API has a search by operation ID. After each step, the next sale lets it search. */
import { vi } from 'vitest'
import { SearchShop } from '../search-shop.ts'
import { defineRows } from './row.ts'
import type { Step } from './row.ts'

const lose =
  (fault: number) =>
  async (app: SearchShop): Promise<void> => {
    // With shared IDs, the step names a minute that moves with the clock. `alerts` and `show` have to print the same.
    vi.setSystemTime(new Date().setUTCSeconds(61))
    await app.sell()
    await app.fail(fault)
    await app.comeBack()
  }
const billByHand = (app: SearchShop): void => void (app.billedByHand += 1)

const RECORD_FIRST = /may still bill it after a search\. Before you bill it by hand, look it up, record "not applied"/
const WRITE_OFF: Step<SearchShop> = { alert: 'rejected', choose: /If it is no longer owed/ }

export const SEARCH_ROWS = [
  ...defineRows(
    () => new SearchShop('usage'),
    [
      {
        name: 'lost usage that waits for a search is billed by hand',
        cause: lose(503),
        steps: [{ alert: 'unknown', heed: RECORD_FIRST, choose: /If it had no effect/, after: billByHand }, WRITE_OFF],
        billed: 1,
      },
      {
        name: 'lost usage is left to the search',
        cause: lose(503),
        steps: [{ alert: 'unknown', choose: /billonce sends the write again by itself/ }],
        billed: 1,
      },
    ],
  ),
  ...defineRows(
    () => new SearchShop('usage', { operationIds: 'shared' }),
    [
      {
        name: 'usage that the server never accepted waits for a search, and is billed by hand',
        cause: lose(401),
        steps: [
          { alert: 'unknown', heed: RECORD_FIRST, choose: /you will bill it by hand:/, after: billByHand },
          WRITE_OFF,
        ],
        billed: 1,
      },
      {
        name: 'usage that the server never accepted waits for a search, and is no longer owed',
        cause: lose(401),
        steps: [{ alert: 'unknown', choose: /If it is no longer owed/ }],
        billed: 0,
      },
    ],
  ),
  ...defineRows(
    () => new SearchShop('invoice'),
    [
      {
        name: 'a lost invoice that waits for a search is closed, and billed by hand',
        cause: lose(503),
        steps: [
          {
            alert: 'unknown',
            choose: /Before you bill it by hand, close the invoice\./,
            before: (app) => app.update({ status: 'void' }),
            after: billByHand,
          },
        ],
        billed: 1,
      },
    ],
  ),
]
