/**
 * The part of `checkServer` that tests a search by operation ID. It reads each response with the client's own code, so
 * it cannot pass a search that the client would not understand.
 */
import { InvalidInputError, memoryJournal, randomOperationId } from 'billonce'
import type { BillingClient, BillingClientOptions, Outcome } from 'billonce'
import type { JournalEntry } from 'billonce/extend'
import type { OpenFinding } from '../core/billing-api/dialect.ts'
import { getInternals } from '../core/client/internals.ts'
import { lookUpEntry } from '../core/feature-api.ts'
import type { WriteContext } from '../core/feature-api.ts'
import { matchesRequest } from '../core/model/response/receipt.ts'
import { assertOwnOutcome, createCheckClient, MAX_ATTEMPTS, sleep } from './check-client.ts'

type Write = (billing: BillingClient, options: { readonly operationId: string }) => Promise<Outcome>

interface SearchOptions {
  readonly client: BillingClientOptions
  readonly write: Write
  readonly openWrite?: Write | undefined
}

/** A write that the server has just responded to. */
interface SentWrite {
  readonly context: WriteContext
  readonly outcome: Outcome
  /** The random part of the operation ID. The user's function may have added to it. */
  readonly randomId: string
  /** The entry as it would have stayed if the response had been lost. */
  readonly unanswered: JournalEntry
  /** The entry with the server's receipt. */
  readonly answered: JournalEntry
}

/** The result of one search. */
type Listing = Pick<OpenFinding, 'rows' | 'fault'> & { readonly status: number | undefined }

const MAX_LAG_MS = 5000
const POLL_MS = 250

export function hasSearch({ dialect }: BillingClientOptions, kind: string): boolean {
  // Only the first dialect of an array gets new writes.
  return [dialect].flat()[0]?.searches?.has(kind) === true
}

/**
 * Sends `write` and `openWrite` once each, and searches for them.
 *
 * @returns what is wrong with the search, and what to change
 * @throws {InvalidInputError} the result of `openWrite` is not an open payment
 */
export async function checkSearch(options: SearchOptions): Promise<string[]> {
  const { client, write, openWrite } = options
  const problems = await inspectWrite(client, write, 'write', findSearchProblems)
  // A search that fails the easier test would fail this one for the same reason.
  if (!openWrite || problems.length > 0) return problems

  return await inspectWrite(client, openWrite, 'openWrite', async (sent) => {
    const problem = await findWriteProblem(sent, await search(sent))
    return problem ? [problem] : []
  })
}

async function inspectWrite(
  client: BillingClientOptions,
  write: Write,
  field: 'write' | 'openWrite',
  inspect: (sent: SentWrite) => Promise<string[]>,
): Promise<string[]> {
  const journal = memoryJournal()
  const beforeResponse = new Map<string, JournalEntry>()
  const billing = createCheckClient(client, MAX_ATTEMPTS, {
    journal,
    async fetch(url, init) {
      const { entries } = await journal.list({ states: ['sending'] }, 100)
      for (const entry of entries) beforeResponse.set(entry.key, entry)
      return await (client.fetch ?? fetch)(url, init)
    },
  })

  try {
    const randomId = randomOperationId()
    const outcome = await write(billing, { operationId: randomId })
    assertOwnOutcome(randomId, outcome, field)
    if (field === 'openWrite' && (outcome.status !== 'accepted' || !hasSearch(client, outcome.kind))) {
      throw new InvalidInputError(
        field,
        `openWrite must make a write that has a search and stays open, such as a charge that needs 3-D Secure. Its outcome must be accepted, and was ${outcome.status}.`,
      )
    }

    const context = getInternals(billing)
    const unanswered = beforeResponse.get(outcome.key)
    const answered = await context.journal.get(outcome.key)
    if (!unanswered || !answered || (outcome.status !== 'succeeded' && outcome.status !== 'accepted'))
      return [`The search was not tested, because the outcome of its write was ${outcome.status}. Check the test data.`]

    return await inspect({ context, outcome, randomId, unanswered, answered })
  } finally {
    await billing.close()
  }
}

async function findSearchProblems(sent: SentWrite): Promise<string[]> {
  const { operationId } = sent.outcome
  // This search goes first, so that the others give a lagging index no time to catch up.
  const own = await search(sent)
  const unknown = await search(sent, operationId.replace(sent.randomId, randomOperationId()))
  const prefix = await search(sent, operationId.slice(0, -1))

  if (hasAnyRow(unknown)) {
    return [
      'The search ignores its query: it returned rows for an operation ID that was never sent. Check the name of the parameter in lookUp, and that the server filters by it.',
    ]
  }

  return [
    await findWriteProblem(sent, own),
    own.rows && !unknown.rows && describeMissingEmptyList(unknown),
    // An error is fine here. A prefix is no valid UUID, so the server may reject it.
    hasAnyRow(prefix) &&
      'The search matches a prefix: it found a write by the start of its operation ID, so order-9 would find order-99. Let the server compare the whole ID.',
  ].filter((problem) => typeof problem === 'string')
}

async function search({ context, unanswered }: SentWrite, id: string = unanswered.operationId): Promise<Listing> {
  const operationId = id as JournalEntry['operationId']
  const finding = await context.billingApi.lookUp({ ...unanswered, operationId })
  return finding.found === 'unclear' ? { ...finding, status: finding.response?.status } : { status: undefined }
}

function hasAnyRow({ rows = [], fault }: Listing): boolean {
  return rows.length > 0 || fault === 'foreign-row'
}

/** Checks the search for the write's own operation ID. */
async function findWriteProblem(sent: SentWrite, listing: Listing): Promise<string | undefined> {
  const { context, outcome, unanswered, answered } = sent
  if (!listing.rows) return describeUnusableList(listing)
  if (listing.rows.length === 0) return await explainMissingRow(sent)

  const live = listing.rows.filter(({ finding }) => finding.found !== 'not-applied')
  const [row] = live
  if (!row)
    return `The search found a write that was ${outcome.status}, but its row was read as a rejection. That write could be billed again. Let read return rejected only for a write that has failed.`
  if (live.length > 1)
    return `The search returned ${live.length} rows for one write, which looks like a double charge. Let it return one row for each write.`

  const { finding } = row
  if (finding.found === 'unclear' && finding.lacksMoney)
    return 'The row of a new payment says that it was refunded or not captured, so billonce would never take it for paid. Check its fields, such as refunded and captured.'
  if (finding.found === 'unclear' && finding.hasFailed)
    return 'The search found the write, but its row was not understood. Let read in apiDialect return a result for each row of the search, as it does for the response to a write.'
  if (finding.found === 'unclear' && outcome.status === 'succeeded')
    return 'The write had succeeded, but its row was read as still open. Let the server update the row before it responds, and let read return succeeded for it.'

  if (finding.found === 'applied') {
    const isOwnRow = (await lookUpEntry(context, unanswered)).found === 'applied'
    if (!isOwnRow || !matchesRequest(unanswered.expected, finding.receipt))
      return "The search found the write, but its row differs from the request, so billonce would take it for another write's. A field that both have, such as amount, customer or paymentMethod, must have the same value and unit. Also check the amount, currency and quantity that read returns for the row."
  }

  // With a `statusPath`, an open write is not searched by its receipt.
  const byReceipt = context.billingApi.hasSearch(answered) ? await lookUpEntry(context, answered) : undefined
  if (byReceipt?.found === 'unclear' && byReceipt.hasFailed)
    return "The search found the write, but its row has another ID than the response to the write, so billonce cannot recognize it. Let the row have the response's ID, in the same field."
  return undefined
}

/** Tells a search that lags from one that never finds the write. */
async function explainMissingRow(sent: SentWrite): Promise<string> {
  for (let waitedMs = POLL_MS; waitedMs <= MAX_LAG_MS; waitedMs += POLL_MS) {
    await sleep(POLL_MS)
    const listing = await search(sent)
    if (!hasAnyRow(listing)) continue

    const hasEnded = sent.outcome.status === 'accepted' && listing.rows?.[0]?.finding.found !== 'unclear'
    if (hasEnded) break
    return `The search lags: it found a write only after about ${waitedMs} ms. Let it read the primary database, not a replica, a search index or a cache.`
  }

  const { operationId, request } = sent.unanswered
  const sentText = JSON.stringify(request)
  if (![operationId, encodeURIComponent(operationId)].some((form) => sentText.includes(form)))
    return "The search cannot find a write, because the request does not contain its operation ID. Send the ID in metadata, or add it in the route's body function."
  if (sent.outcome.status === 'accepted')
    return 'The search hides open payments: it did not find a write that was waiting for its result. Such a payment could be charged again. Let the search list every payment, whatever its status.'
  return `The search did not find a write within ${MAX_LAG_MS / 1000} seconds. Check that it filters by the field in which the write sends its operation ID, and that it reads the primary database with the same account.`
}

function describeUnusableList({ fault, status }: Listing): string {
  switch (fault) {
    case 'status':
      return `The search for a write got a ${status}. Check the path in lookUp, and that the credentials may read it.`
    case 'no-list':
      return 'The search for a write returned no list. Let it return a JSON array, as the body or in a field such as data, even for one row.'
    case 'foreign-row':
      return 'The search for a write returned a row without its operation ID. Let each row have that ID as the exact value of a field. Every array in the response counts as rows, so leave other arrays out.'
    case 'incomplete':
      return 'The search for one write reported a next page, a higher total or an error, or had ten rows or more. billonce trusts only a complete list. Let the last page have no link or cursor to a next one, and let a total count only the matching rows.'
    default:
      return 'The search got no response, or was not sent. Check the path in lookUp, and that each of its placeholders has a value.'
  }
}

function describeMissingEmptyList({ fault, status }: Listing): string {
  const results = {
    status: `got a ${status}`,
    'no-list': 'returned no list, but something like null or {}',
    incomplete: 'reported a next page, a higher total or an error',
  }
  const result = fault && fault !== 'foreign-row' ? results[fault] : 'got no response'
  return `The search for an unknown operation ID ${result}. Only an empty list proves that a write had no effect, so let the server respond with 200 and an empty array.`
}
