/**
 * Creates the client of a scope on demand, and keeps it only while something uses it: a call, a meter or background
 * delivery. So memory does not grow with the number of tenants.
 */
import type { BillingClient, CloseOptions } from '../core/client/api.ts'
import { assembleClient } from '../core/client/client.ts'
import { getInternals } from '../core/client/internals.ts'
import type { ClientInternals } from '../core/client/internals.ts'
import { Events } from '../core/events.ts'
import type { BillingEvent } from '../core/events.ts'
import { Journal } from '../core/journal/journal.ts'
import type { StepDetails } from '../core/journal/journal.ts'
import type { JournalStore, OpenCount } from '../core/journal/store.ts'
import { OPEN_STATES } from '../core/model/entry/entry.ts'
import type { AnyWriteDefinition } from '../core/model/operation/operation.ts'
import { BillingApi } from '../core/billing-api/billing-api.ts'
import { OutageGate } from './outage-gate.ts'
import { QuestionSlots } from './question-slots.ts'

export class ScopeClients {
  /** When the latest successful attempt of any scope began, in wall time. */
  successBeganAtMs: number = -Infinity
  readonly questions: QuestionSlots
  /**
   * Each scope's journal, held weakly. All running work of a client references its journal, so the journal is garbage
   * collected only after that work has ended.
   */
  readonly #journals = new Map<string, WeakRef<ScopeJournal>>()
  readonly #clients = new WeakMap<Journal, BillingClient>()
  readonly #cleanUp = new FinalizationRegistry<string>((scope) => {
    if (!this.#journals.get(scope)?.deref()) this.#journals.delete(scope)
  })
  readonly #root: ClientInternals
  readonly #onEvent: (event: BillingEvent, scope: string) => void
  readonly #gate: OutageGate
  #isClosed = false

  /** @param root provides the settings, the clock and the write definitions of all scopes */
  constructor(root: ClientInternals, onEvent: (event: BillingEvent, scope: string) => void) {
    this.#root = root
    this.#onEvent = onEvent
    this.questions = new QuestionSlots(root.journal.clock, root.settings.concurrency)
    this.#gate = new OutageGate(root.billingApi.runtime, (kind) =>
      root.settings.dialects.every((dialect) => dialect.takesKey(kind)),
    )
  }

  get isClosed(): boolean {
    return this.#isClosed
  }

  get(scope: string): BillingClient {
    return this.#find(scope) ?? this.#create(scope)
  }

  /** Whether one of the first `STARTUP_STEPS` journal queries of the scope's client is still running. */
  isStartingUp(scope: string): boolean {
    return this.#journals.get(scope)?.deref()?.isStartingUp === true
  }

  /** Waits until the calls in progress of all scopes have found or inserted their entries. */
  async waitUntilStored(): Promise<void> {
    const clients = [...this.#journals.keys()].flatMap((scope) => this.#find(scope) ?? [])
    await Promise.all(clients.map((client) => getInternals(client).calls.waitUntilStored()))
  }

  /** Closes all clients, including those that are created later. */
  async close(options: CloseOptions): Promise<void> {
    this.#isClosed = true
    await Promise.all([...this.#journals.keys()].map(async (scope) => await this.#find(scope)?.close(options)))
  }

  #find(scope: string): BillingClient | undefined {
    const journal = this.#journals.get(scope)?.deref()
    return journal && this.#clients.get(journal)
  }

  #create(scope: string): BillingClient {
    const root = this.#root
    const settings = { ...root.settings, scope, ownsStore: false }
    const closing = new AbortController()
    if (this.#isClosed) closing.abort()

    const endpointScope = { endpoint: settings.endpoint, scope }
    const journal = new ScopeJournal(settings.store, new Events(), {
      ...root.journal.settings,
      endpointScope,
      closing: closing.signal,
    })
    const parts = { journal, billingApi: new ScopeApi(root.billingApi, closing.signal), warnings: root.warnings }
    const shared = { pause: this.#gate.forScope(scope), questions: this.questions }
    const client = assembleClient(settings, closing, parts, shared)

    client.subscribe((event) => {
      this.#gate.observe(event, scope)
      if (event.type === 'attempt-ended' && event.result === 'succeeded')
        this.successBeganAtMs = event.atMs - event.durationMs
      this.#onEvent(event, scope)
    })

    this.#journals.set(scope, new WeakRef(journal))
    this.#clients.set(journal, client)
    this.#cleanUp.register(journal, scope)
    return client
  }
}

/** A new client counts as starting up during this many journal queries, which is enough to find and send one entry. */
const STARTUP_STEPS = 10

class ScopeJournal extends Journal {
  #stepsBegun = 0
  #stepsEnded = 0

  get isStartingUp(): boolean {
    return this.#stepsEnded < Math.min(this.#stepsBegun, STARTUP_STEPS)
  }

  override async step<T>(
    step: Parameters<Journal['step']>[0],
    action: (store: JournalStore) => Promise<T>,
    details?: StepDetails,
    options?: { storesOperation?: boolean },
  ): Promise<T> {
    this.#stepsBegun += 1
    try {
      return await super.step(step, action, details, options)
    } finally {
      this.#stepsEnded += 1
    }
  }

  /** Counts only this scope, so that the backlogs of other tenants do not slow it down. */
  override countOpen(): Promise<readonly OpenCount[]> {
    const { endpointScope } = this
    return this.step('list', async (store) => {
      const counts = await store.countByState?.({ ...endpointScope, states: OPEN_STATES })
      if (counts) return OPEN_STATES.map((state) => ({ ...endpointScope, state, count: counts[state] ?? 0 }))

      return (await store.countOpen()).filter(
        ({ endpoint, scope }) => endpoint === endpointScope.endpoint && scope === endpointScope.scope,
      )
    })
  }
}

/** Shares the write definitions with all scopes, so that a definition outlives the client that registered it. */
class ScopeApi extends BillingApi {
  override readonly definitions: Map<string, AnyWriteDefinition>

  constructor(root: BillingApi, closing: AbortSignal) {
    super(root.settings, root.runtime, closing)
    this.definitions = root.definitions
  }
}
