/** A checkout page in Node: a fake document, and payment stores that reach a test shop through a faulty network. */
import { memoryJournal } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { afterEach, beforeEach, vi } from 'vitest'
import { createPaymentStore } from 'billonce/browser'
import type { PaymentOptions, PaymentState, PaymentStore } from 'billonce/browser'
import { chairs, order } from '../addons/stripe/shop.ts'
import type { Shop } from '../addons/stripe/shop.ts'
import { flushPending, settled } from '../support/world.ts'

/** Decides what happens to a request. `forward` passes it to the backend. */
export type Network = (request: Request, forward: () => Promise<Response>) => Promise<Response>

export interface Tab {
  readonly store: PaymentStore
  readonly journal: JournalStore
  /** The code of every state that the listener got. */
  readonly codes: string[]
  readonly requests: Request[]
  readonly state: PaymentState
  network: Network
  /** Pays with a new token for the test card, and advances virtual time until `pay` resolves. */
  pay(card: string): Promise<PaymentState>
  count(method: 'GET' | 'POST'): number
  /** Closes the tab: it sends nothing more, and gets no more responses. */
  close(): void
}

export const online: Network = (_, forward) => forward()
export const offline: Network = () => Promise.reject(new TypeError('Failed to fetch'))
export const onPost =
  (network: Network): Network =>
  (request, forward) =>
    request.method === 'POST' ? network(request, forward) : forward()
export const loseResponse: Network = async (request, forward) => await forward().then(() => offline(request, forward))

let view = new EventTarget()
const tabs: Tab[] = []

/** Stubs the globals of a page at https://shop.example for every test in the file. */
export function fakeBrowser(): void {
  beforeEach(() => {
    view = new EventTarget()
    const page = { visibilityState: 'visible', baseURI: 'https://shop.example/checkout' }
    vi.stubGlobal('document', Object.assign(new EventTarget(), page))
    vi.stubGlobal('location', new URL(page.baseURI))
    vi.stubGlobal('addEventListener', view.addEventListener.bind(view))
    vi.stubGlobal('removeEventListener', view.removeEventListener.bind(view))
    // Node's channel would connect all tabs of a test, even those of different browsers.
    vi.stubGlobal('BroadcastChannel', undefined)
  })
  afterEach(async () => {
    for (const tab of tabs.splice(0)) tab.close()
    await flushPending()
    vi.unstubAllGlobals()
    vi.restoreAllMocks()
  })
}

export function setVisibility(visibilityState: 'visible' | 'hidden'): void {
  Object.assign(document, { visibilityState }).dispatchEvent(new Event('visibilitychange'))
}

export function fireOnWindow(type: 'focus' | 'pageshow'): void {
  view.dispatchEvent(Object.assign(new Event(type), { persisted: true }))
}

/** Opens the order's page. Tabs of one browser share a `journal`. */
export function openTab(shop: Shop, options: Partial<PaymentOptions> & { readonly network?: Network } = {}): Tab {
  const { network = online, journal = memoryJournal(), ...rest } = options
  let isClosed = false
  const hang = new Promise<never>(() => {})
  const store = createPaymentStore({
    url: '/billing',
    order: order.operationId,
    // Every other tab counts as closed, as it does once the browser has released its lock.
    journal: { ...journal, isGone: () => Promise.resolve(true) },
    async fetch(url, init) {
      if (isClosed) return await hang
      const request = new Request(url, init)
      tab.requests.push(request)
      const response = await tab.network(request, () => shop.payments.handle(new Request(url, init)))
      return isClosed ? await hang : response
    },
    ...rest,
  })
  const codes: string[] = []
  const unsubscribe = store.subscribe(({ code }) => codes.push(code))
  const tab: Tab = {
    store,
    journal,
    codes,
    requests: [],
    network,
    get state() {
      return store.getState()
    },
    pay: (card) => settled(store.pay({ ...chairs, paymentMethod: () => shop.stripe.token(card) })),
    count: (method) => tab.requests.filter((request) => request.method === method).length,
    close() {
      isClosed = true
      unsubscribe()
    },
  }
  tabs.push(tab)
  return tab
}
