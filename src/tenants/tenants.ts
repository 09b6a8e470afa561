// Declares `Symbol.asyncDispose` for users whose `lib` setting lacks it.
/// <reference lib="esnext.disposable" preserve="true" />
/** `billonce/tenants`: clients and background delivery for all scopes of one billing API. */
import type { BillingClient, CloseOptions, ResumeOptions } from '../core/client/api.ts'
import { readPassPlan } from '../core/client/call-options.ts'
import { createBillingClient } from '../core/client/client.ts'
import { getInternals } from '../core/client/internals.ts'
import { assertKnownOptions, assertObject, readMs } from '../core/util/option-readers.ts'
import type { BillingClientOptions } from '../core/client/options.ts'
import { waitForCalls, waitForCount } from '../core/scheduler/pass/plan.ts'
import type { ResumeSummary } from '../core/scheduler/pass/summary.ts'
import { ClientClosedError, mustBe, throwInvalid } from '../core/errors.ts'
import { callListeners } from '../core/events.ts'
import type { BillingEvent } from '../core/events.ts'
import type { OpenCount } from '../core/journal/store.ts'
import { readName } from '../core/model/operation/identifiers.ts'
import type { Credentials, CredentialsRequest } from '../core/billing-api/credentials.ts'
import { runHandlersInPass, watchHandlers } from '../core/settled/scan.ts'
import { Dispatcher } from './dispatcher.ts'
import { createLazyClient } from './lazy-client.ts'
import { toHandlerSource } from './handler-source.ts'
import { SkippedTotals } from './skipped-totals.ts'
import { resumeScopes } from './resume-scopes.ts'
import { ScopeClients } from './scope-clients.ts'

/** The options of a client, without `scope`. `concurrency` and `maxBacklog` apply to each scope separately. */
export interface TenantsOptions extends Omit<BillingClientOptions, 'scope' | 'credentials'> {
  /**
   * Returns the credentials of the requested scope. It is called before each attempt, and has 10 s. If it throws or
   * returns another scope, the entry waits and nothing is sent.
   */
  readonly credentials: (request: CredentialsRequest) => Credentials | Promise<Credentials>
}

/** All scopes of one billing API. Create it with {@link createTenants}. */
export interface Tenants {
  /**
   * Returns a client for one scope. It is cheap, so get one for each job. It needs no `start()`, and its `close()` does
   * nothing.
   *
   * @throws {InvalidInputError} the scope is invalid
   */
  client(scope: string): BillingClient
  /**
   * Starts background delivery for this endpoint's entries of every scope, including scopes that this process has never
   * used. If the dialect supports look-ups, it also checks `accepted` and `unknown` operations, as a client does.
   *
   * @returns a function that stops it. Requests in flight still finish.
   * @throws {ClientClosedError} after `close()`
   */
  start(): () => void
  /**
   * Like a client's `resume()`, as one pass over every scope that has open entries or a handler due. `timeLimitMs` and
   * `signal` apply to the whole pass. `elsewhere` lists the entries of other endpoints.
   *
   * @throws {JournalUnavailableError} the journal cannot be read. Entries of some scopes may have been sent
   * @throws {ClientClosedError} after `close()`
   */
  resume(options?: ResumeOptions): Promise<ResumeSummary>
  /**
   * Calls the listener for the events of all scopes. Errors from the listener are ignored.
   *
   * @param listener its `scope` is `undefined` for `left-alone`, which has the total of all scopes, and for a failed poll
   * @returns a function that unsubscribes
   */
  subscribe(listener: (event: BillingEvent, scope: string | undefined) => void): () => void
  /**
   * Closes the clients of all scopes, like a client's `close()`.
   *
   * @throws {JournalUnavailableError} if the default journal could not be closed
   */
  close(options?: CloseOptions): Promise<void>
  [Symbol.asyncDispose](): Promise<void>
}

/**
 * Creates the clients of a worker that bills for many tenants, one scope each. Idle cost and memory grow with the open
 * entries, not with the tenants. It opens no file, database or timer before the first call.
 *
 * @throws {InvalidInputError} an option is invalid, or `credentials` is not a function
 * @example
 * // Set BILLONCE_JOURNAL to a file that outlives deploys, or pass a `journal` in your database.
 * const tenants = createTenants({
 *   baseUrl: 'https://api.example.com',
 *   credentials: ({ scope }) => ({ scope, headers: { authorization: `Bearer ${process.env[`KEY_${scope}`]}` } }),
 * })
 * tenants.start()
 * const usage = { meter: 'exports', quantity: 1, occurredAt: job.endedAt }
 * // `job` is your own record, not the queue's.
 * await tenants.client('org_42').recordUsage(usage, { operationId: `export:${job.id}`, background: true })
 */
export function createTenants(options: TenantsOptions): Tenants {
  assertObject(options, 'options')
  if ('scope' in options) throwInvalid('scope', 'is not an option of createTenants; pass it to tenants.client(scope)')
  mustBe(
    typeof options.credentials === 'function',
    'credentials',
    "a function that returns { scope, headers }, because fixed headers would bill every tenant's entries to one account",
  )

  // The root client only validates the options, polls the journal, and closes it if it is the default journal. It is
  // never started and makes no writes, so its scope is a placeholder.
  const rootClient = createBillingClient({ ...options, scope: 'all' })
  const root = getInternals(rootClient)
  const skipped = new SkippedTotals(root.background.skipped, root.settings.endpoint)
  const listeners = new Set<(emitted: ScopedEvent) => void>()
  const subscriptions = new Set<object>()
  const starts = new Set<object>()
  let dispatcher: Dispatcher | undefined
  let stopHandlers: (() => void) | undefined
  let isClosed = false

  const emit = (event: BillingEvent, scope?: string): void => callListeners(listeners, { event, scope })
  rootClient.subscribe(emit)

  const clients = new ScopeClients(root, (event, scope) => {
    if (event.type === 'left-alone') return skipped.set(event.why, scope, event.count)
    // A call has left its entry open, so continue in the background.
    if (event.type === 'delivery-ended' && (event.state === 'pending' || event.state === 'sending'))
      dispatcher?.wake(scope)
    emit(event, scope)
  })

  const countOpen = async (): Promise<readonly OpenCount[]> => {
    const open = await root.journal.countOpen()
    skipped.update(open)
    return open
  }

  const assertOpen = (): void => {
    if (isClosed)
      throw new ClientClosedError(
        'This `createTenants()` object is closed, so nothing was stored or sent. Create a new one to send more writes.',
      )
  }

  const stop = (): void => {
    dispatcher?.stop()
    dispatcher = undefined
    stopHandlers?.()
    stopHandlers = undefined
  }

  const close = async (closeOptions: CloseOptions = {}): Promise<void> => {
    assertKnownOptions(closeOptions, ['withinMs'], '')
    readMs(closeOptions.withinMs, 'withinMs', undefined, 0)

    isClosed = true
    stop()
    await clients.close(closeOptions)
    // Close the root client last: it may close the journal, which the other clients need to store their responses.
    await rootClient.close(closeOptions)
  }

  return {
    client: (scope) => createLazyClient(readName(scope, 'scope'), clients, subscriptions),
    start() {
      assertOpen()
      root.calls.assertOpen()

      const start = {}
      starts.add(start)
      dispatcher ??= new Dispatcher(root, clients, countOpen)
      stopHandlers ??= watchHandlers(toHandlerSource(root, clients))

      return () => {
        if (starts.delete(start) && starts.size === 0) stop()
      }
    },
    async resume(resumeOptions = {}) {
      assertOpen()
      const plan = readPassPlan(root, resumeOptions)
      const deliver = async (): Promise<ResumeSummary> => {
        await waitForCalls(root.journal, clients.waitUntilStored(), plan)
        return await resumeScopes(root, clients, await waitForCount(root.journal, countOpen(), plan), plan)
      }
      const passing = runHandlersInPass(toHandlerSource(root, clients), plan, deliver)

      // `close()` ends the pass, which still needs the journal for its summary.
      root.calls.finishBeforeClose(passing)
      return await passing
    },
    subscribe(listener) {
      // Wrapped, so that a listener that subscribes twice is called twice.
      const own = ({ event, scope }: ScopedEvent): void => listener(event, scope)
      listeners.add(own)
      return () => void listeners.delete(own)
    },
    close,
    [Symbol.asyncDispose]: () => close(),
  }
}

interface ScopedEvent {
  readonly event: BillingEvent
  readonly scope: string | undefined
}
