/**
 * Rebuilds what a lost or restored journal lacks from Stripe's lists, by handling each listed object as its webhook
 * would. Webhooks cannot do that, because Stripe does not resend an event that was delivered.
 */
import { JournalUnavailableError } from '../../core/errors.ts'
import type { Journal } from '../../core/journal/journal.ts'
import type { JsonValue } from '../../core/model/json.ts'
import { createdBetween, SecretKeyError } from './api.ts'
import type { StripeApi } from './api.ts'
import type { ReportError } from './callbacks.ts'
import { getAccount, INTENTS_PATH, SESSIONS_PATH } from './entry.ts'
import { parseIntent } from './intent.ts'
import type { Intent } from './intent.ts'
import type { Orders } from './order/orders.ts'
import { Pacer } from './pacer.ts'
import { repeatUntilClear } from './polling.ts'
import { parseRefundEvent, parseReversal } from './refund/parse.ts'
import type { StripeReversal } from './refund/parse.ts'
import type { Refunds } from './refund/refunds.ts'
import { getString } from './response.ts'
import { parseSession } from './session.ts'

/** The objects of a page that get no clear response are tried again, until this many rounds have restored none. */
const MAX_FAILED_ROUNDS = 3
const ROUND_DELAY_MS = 1000
const JOURNAL_PAGE_SIZE = 500

export interface RestoreContext {
  readonly journal: Journal
  readonly stripe: StripeApi
  readonly orders: Orders
  readonly refunds: Refunds
  readonly onError: ReportError
}

export interface RestoreSettings {
  readonly sinceMs: number
  /** The connected accounts that the caller has named. */
  readonly accounts: readonly string[]
  /** Whether to read the platform's account too, and every connected account that the journal names. */
  readonly hasKnownAccounts: boolean
  readonly hasSessions: boolean
  readonly hasRefunds: boolean
  readonly hasDisputes: boolean
}

/** Handles one listed object. Resolves to `false` if Stripe gave no clear response. */
type Replay = () => Promise<boolean>

interface List {
  readonly path: string
  readonly type?: string
  /** An earlier release did not read this list, so a restricted key or a user's fake may lack it. */
  readonly isOptional?: true
  /** @returns `skip` if the object needs no entry, and `undefined` if it is unreadable */
  readonly toReplay: (json: JsonValue) => Replay | 'skip' | undefined
}

/** @returns what could not be restored, one sentence each. Everything else is restored all the same */
export async function restoreJournal(context: RestoreContext, settings: RestoreSettings): Promise<string[]> {
  const { journal, stripe, onError } = context
  const required = new Set([...(settings.hasKnownAccounts ? [undefined] : []), ...settings.accounts])
  const accounts = new Set([...required, ...(settings.hasKnownAccounts ? await listAccounts(journal) : [])])
  const pacer = new Pacer(stripe, journal.clock, journal.closing)
  const gaps: string[] = []
  for (const account of accounts) {
    for (const list of chooseLists(context, settings, account)) {
      try {
        const gap = await replayList(context, pacer, list, account, settings.sinceMs)
        if (gap !== undefined) gaps.push(`/${list.path} of ${account ?? 'your account'}: ${gap}.`)
      } catch (error) {
        // A seller who has left must not block the restore of all others forever.
        const isTolerated = !required.has(account) || list.isOptional
        if (!(error instanceof SecretKeyError && error.isForbidden && isTolerated)) throw error
        const message = `/${list.path} of ${account ?? 'your account'} was not restored. ${error.message}`
        onError(new Error(message), undefined)
        if (!list.isOptional) break
      }
    }
  }
  return gaps
}

async function listAccounts(journal: Journal): Promise<Set<string>> {
  const accounts = new Set<string>()
  const pages = journal.listPages('list', (after) => journal.store.list(journal.place, JOURNAL_PAGE_SIZE, after))
  for await (const { entries } of pages)
    for (const account of entries.map(getAccount)) if (account !== undefined) accounts.add(account)
  return accounts
}

/** Payments come first, so that `onPaid` runs before the callback of a refund or dispute. */
function chooseLists(
  { orders, refunds }: RestoreContext,
  { hasSessions, hasRefunds, hasDisputes }: RestoreSettings,
  account: string | undefined,
): List[] {
  const replayPayment = (intent: Intent | undefined): ReturnType<List['toReplay']> => {
    if (!intent) return undefined
    // Canceled and declined PaymentIntents and expired Checkout Sessions need no entry. An expired session that can
    // still be paid is found through its PaymentIntent.
    const isDead =
      intent.session?.status === 'expired' || ['canceled', 'requires_payment_method'].includes(intent.status)
    if (isDead || intent.key === '') return 'skip'
    return async () => (await orders.refresh(intent, account))?.answer?.status !== 'checking'
  }
  const replayReversal = (reversal: StripeReversal | undefined): Replay | undefined =>
    reversal && (async () => (await refunds.refresh(reversal, account)) !== 'unclear')
  const reversals = { isOptional: true, toReplay: (json: JsonValue) => replayReversal(parseReversal(json)) } as const
  const lists: (List | false)[] = [
    hasSessions && { path: SESSIONS_PATH, toReplay: (json) => replayPayment(parseSession(json)) },
    { path: INTENTS_PATH, toReplay: (json) => replayPayment(parseIntent(json)) },
    hasRefunds && { path: 'v1/refunds', ...reversals },
    hasDisputes && { path: 'v1/disputes', ...reversals },
    // A refund that the backup has as succeeded may have failed since.
    hasRefunds && {
      path: 'v1/events',
      type: 'refund.failed',
      isOptional: true,
      toReplay: (json) => replayReversal(parseRefundEvent(json)),
    },
  ]
  return lists.filter((list) => list !== false)
}

/**
 * Reads a list one page at a time, newest first, so that neither memory nor a limit of pages bounds its length.
 *
 * @returns what went wrong, if anything
 */
async function replayList(
  { journal, stripe, onError }: RestoreContext,
  pacer: Pacer,
  { path, type, isOptional, toReplay }: List,
  account: string | undefined,
  sinceMs: number,
): Promise<string | undefined> {
  let unclear = 0
  for (let after: string | undefined, hasMore = true; hasMore;) {
    const query = { ...createdBetween(sinceMs), type, starting_after: after }
    const page = await repeatUntilClear(journal, async () => {
      const value = await stripe.list(account, path, query, 1)
      return value.kind === 'unclear' ? value : { kind: 'done', value }
    })
    if (page.kind === 'done' && page.value.kind === 'no-list' && isOptional && !stripe.isLive) break
    if (page.kind === 'unclear' || !('items' in page.value)) return 'Stripe gave no complete list'
    const { items, kind } = page.value
    const last = getString(items.at(-1), 'id')
    hasMore = kind === 'cut-short'
    if (hasMore && last === after) return 'Stripe returned the same page twice'
    after = last

    const parsed = items.map(toReplay)
    // Test mode skips unreadable objects, because a user's fake may return partial ones.
    if (stripe.isLive) unclear += parsed.filter((replay) => replay === undefined).length
    const left = new Set(parsed.filter((replay) => typeof replay === 'function'))
    const errors: unknown[] = []
    for (let failedRounds = 0; failedRounds < MAX_FAILED_ROUNDS && left.size > 0 && !pacer.isStopped;) {
      const { size } = left
      errors.length = 0
      await pacer.forEach([...left], async (replay) => {
        if (await replay().catch((error: unknown) => void errors.push(error))) left.delete(replay)
      })
      if (left.size < size) continue
      failedRounds += 1
      await journal.clock.sleep(ROUND_DELAY_MS, journal.closing)
    }
    // One object that keeps failing must not hide the older ones, unless all others would fail in the same way.
    const fatal = errors.find((error) => error instanceof JournalUnavailableError)
    if (fatal) throw fatal
    for (const error of errors) onError(error, undefined)
    if (pacer.isStopped) return journal.closing.aborted ? 'close() was called' : 'Stripe keeps responding with 429'
    unclear += left.size
  }
  return unclear > 0 ? `Stripe gave no clear response about ${unclear} of its items` : undefined
}
