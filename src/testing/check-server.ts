/** Tests that a user's own server deduplicates by the idempotency key, on which every promise of the client rests. */
import { createBillingClient, InvalidInputError, memoryJournal, randomOperationId } from 'billonce'
import type { BillingClient, BillingClientOptions, Outcome } from 'billonce'

/** The options of {@link checkServer}. */
export interface CheckServerOptions {
  /** Your client's options, with the URL and credentials of a test server. Its `journal` is not used. */
  readonly client: BillingClientOptions
  /** Makes one write that the server accepts. Pass `options` on to the call; it has the operation ID. */
  readonly write: (billing: BillingClient, options: { readonly operationId: string }) => Promise<Outcome>
  /** Counts the effects in your test database, such as the rows of a table. Each write has to add one. */
  readonly countEffects: () => number | bigint | string | Promise<number | bigint | string>
}

/** The result of {@link checkServer}. */
export interface ServerReport {
  readonly ok: boolean
  /** The checks that ran, in this order. If the first write does not have exactly one effect, the others are left out. */
  readonly checks: readonly {
    readonly name: 'success' | 'repeat' | 'new-key' | 'concurrent'
    readonly ok: boolean
    /** What went wrong, and what to change. */
    readonly advice: readonly string[]
  }[]
  /** The advice of all checks. Empty if `ok`. */
  readonly advice: readonly string[]
}

/** What some calls for one operation have led to. */
interface Trial {
  readonly effects: number
  /** Describes an outcome that is not a success, if there was one. */
  readonly failure: string | undefined
}

const CONCURRENT_CALLS = 10
/** Enough to wait out the 409s of a request that takes several seconds. */
const MAX_ATTEMPTS = 7

/**
 * Checks that the client understands your server, and that the server applies a key once: one write, its repeat, a new
 * key, and twice ten requests at once with one key.
 *
 * **It sends real writes**, so point it at a test server. A correct server applies four of them.
 *
 * @throws {InvalidInputError} an option is invalid
 * @throws any error of `write` or `countEffects`
 * @example
 * const report = await checkServer({
 *   client: { baseUrl: 'http://localhost:3000/api', scope: 'shop/test', dialect },
 *   write: (billing, options) => billing.consumeCredits({ amount: 1, account: 'ada' }, options),
 *   countEffects: async () => (await pool.query('SELECT count(*) FROM spends')).rows[0].count,
 * })
 * expect(report.advice).toEqual([])
 */
export async function checkServer(options: CheckServerOptions): Promise<ServerReport> {
  assertOptions(options)
  console.warn('billonce: checkServer sends real writes to your server.')
  const checks: ServerReport['checks'][number][] = []
  const addCheck = (name: (typeof checks)[number]['name'], ...problems: (string | false | undefined)[]): void => {
    const advice = problems.filter((problem) => typeof problem === 'string')
    checks.push({ name, ok: advice.length === 0, advice })
  }
  const toReport = (): ServerReport => {
    const advice = checks.flatMap((check) => check.advice)
    return { ok: advice.length === 0, checks, advice }
  }

  const sendFirst = prepareOperation(options)
  const first = await sendFirst(1, 1)
  addCheck(
    'success',
    first.failure &&
      first.effects > 0 &&
      `The write took effect, but its outcome was ${first.failure} Let read in apiDialect return succeeded for this response.`,
    first.effects !== 1 &&
      `One write had ${first.effects} effects instead of 1. Its outcome was ${first.failure ?? 'a success.'} Check the URL, the credentials, the fields that the server accepts and the test data, and that countEffects grows by one for each write.`,
  )
  if (first.effects !== 1) return toReport()

  // If even a success is not understood, retries would only add effects.
  const maxAttempts = first.failure ? 1 : MAX_ATTEMPTS
  const repeat = await sendFirst(1, maxAttempts)
  addCheck(
    'repeat',
    repeat.effects !== 0 &&
      'A repeat of the same operation took effect again. Let the server store the idempotency key with the effect, and skip a key that it has seen. Check that the option key of apiDialect names the header or field that it reads.',
    repeat.failure &&
      `The outcome of a repeat was ${repeat.failure} Let the server look the key up first and return its first response again.`,
  )

  const second = await prepareOperation(options)(1, 1)
  addCheck(
    'new-key',
    second.effects !== 1 &&
      `The same write with a new key had ${second.effects} effects instead of 1. Its outcome was ${second.failure ?? 'a success.'} Let the server deduplicate by the key, not by the body. If an order can be paid only once, let write use a new order for each operation ID.`,
  )

  // In the first round, the requests arrive apart because each opens a connection. That can hide a race.
  const rounds = [
    await prepareOperation(options)(CONCURRENT_CALLS, maxAttempts),
    await prepareOperation(options)(CONCURRENT_CALLS, maxAttempts),
  ]
  const miscounted = rounds.find(({ effects }) => effects !== 1)
  const failure = rounds.find((round) => round.failure)?.failure
  addCheck(
    'concurrent',
    miscounted &&
      `${CONCURRENT_CALLS} requests at once for one operation had ${miscounted.effects} effects instead of 1. Looking the key up is not enough: give its column a unique index, and insert it in the transaction of the effect, or use billonce/inbox.`,
    failure &&
      `The outcome of one of ${CONCURRENT_CALLS} requests at once was ${failure} Let the server return the first response for a key, or 409 while that request is running.`,
  )
  return toReport()
}

function assertOptions(options: CheckServerOptions): void {
  const types: Readonly<Record<string, string>> = { client: 'object', write: 'function', countEffects: 'function' }
  const given: Readonly<Record<string, unknown>> = { ...options }
  for (const name of [...Object.keys(given), ...Object.keys(types)]) {
    if (typeof given[name] === types[name]) continue
    const problem = types[name] ? `must be of type ${types[name]}` : 'is not an option'
    throw new InvalidInputError(name, `${name} ${problem}. Nothing was sent.`)
  }
}

/** Returns a function that sends one new operation. Each call has an empty journal, so every repeat reaches the server. */
function prepareOperation(options: CheckServerOptions): (calls: number, maxAttempts: number) => Promise<Trial> {
  const { client, write, countEffects } = options
  const operationId = randomOperationId()
  let firstBody: RequestInit['body']
  // A real retry sends the stored body, even if `write` puts the current time into each new one.
  const sendFirstBody: typeof fetch = (url, init) => {
    firstBody ??= init?.body
    return (client.fetch ?? fetch)(url, init?.body && firstBody ? { ...init, body: firstBody } : init)
  }

  const call = async (maxAttempts: number): Promise<Outcome> => {
    const billing = createBillingClient({
      ...client,
      journal: memoryJournal(),
      names: undefined,
      operationIds: 'local',
      fetch: sendFirstBody,
      retry: { ...client.retry, maxAttempts, baseDelayMs: 20, alsoStatuses: [429] },
    })
    try {
      const outcome = await write(billing, { operationId })
      if (outcome?.operationId?.includes(operationId)) return outcome
      throw new InvalidInputError(
        'write',
        'write must pass its second argument on to the call, and return the outcome.',
      )
    } finally {
      await billing.close()
    }
  }

  const count = async (): Promise<number> => {
    const effects = Number(await countEffects())
    if (Number.isFinite(effects)) return effects
    throw new InvalidInputError('countEffects', 'countEffects must return a number.')
  }

  return async (calls, maxAttempts) => {
    const before = await count()
    const outcomes = await Promise.all(Array.from({ length: calls }, () => call(maxAttempts)))
    const failed = outcomes.find(({ status }) => status !== 'succeeded' && status !== 'accepted')
    return { effects: (await count()) - before, failure: failed && describeOutcome(failed) }
  }
}

function describeOutcome(outcome: Outcome): string {
  if (outcome.status === 'rejected') {
    const { status, code = 'no code' } = outcome.rejection
    return `rejected (${status}, ${code}).`
  }
  if (outcome.status === 'unknown' && outcome.reason === 'already-exists')
    return `unknown (already-exists). If that error always means a success, pass doneIfExists: ['${outcome.kind}'] to the dialect.`
  const reason = 'reason' in outcome ? ` (${outcome.reason})` : ''
  const hint = 'hint' in outcome ? ` ${outcome.hint}` : ''
  return `${outcome.status}${reason}.${hint}`
}
