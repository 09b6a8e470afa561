/** The signed-in account, its billing client, and the data that the page shows. */
import type { BillingClient } from 'billonce'
import { journalHealth } from 'billonce/admin'
import type { JournalHealth } from 'billonce/admin'
import { createWaitingStore } from 'billonce/browser'
import type { WaitingState } from 'billonce/browser'
import { requestSync, resumeInWorker } from 'billonce/service-worker'
import type { Account } from './accounts.ts'
import { getSignedInAccount, signOut } from './auth.ts'
import { createBilling } from './billing.ts'
import { coalesce } from './dom.ts'
import { readHistory } from './history.ts'
import { mergeVisits, readWaitingVisit, recordVisit } from './visits.ts'
import type { NewVisit, Visit } from './visits.ts'

export interface Snapshot {
  readonly account: Account
  readonly health: JournalHealth
  /** Newest first. */
  readonly visits: readonly Visit[]
  /** The list is complete only if this is `known`. */
  readonly phase: WaitingState['phase']
  /** The client is closing, so nothing can be recorded. */
  readonly isSigningOut: boolean
}

export interface Session {
  readonly account: Account
  readonly billing: BillingClient
}

export interface SessionManager {
  readonly current: Session | undefined
  /** Reloads the account and its visits, and shows them. */
  refresh(): Promise<void>
  /** Resolves once the visit is on disk. */
  record(visit: NewVisit): Promise<void>
  /** Sends the waiting visits without their backoff. Resolves to `false` if one of them is still unconfirmed. */
  sendNow(): Promise<boolean>
  /** Sends the user's last visits, and then signs them out. */
  signOut(): Promise<void>
}

/**
 * @param show called after every change, with `undefined` if no user is signed in
 * @param onUserChanged called when another tab has signed this tab's user out, and perhaps `account` in
 */
export function createSessionManager(
  show: (snapshot: Snapshot | undefined) => void,
  onUserChanged: (account: Account | undefined) => void,
): SessionManager {
  let current: Session | undefined
  let unsubscribe = (): void => {}
  let visits: readonly Visit[] = []
  let shown: Snapshot | undefined
  let isSigningOut = false

  const switchAccount = (account: Account | undefined): void => {
    if (account?.scope === current?.account.scope) return
    const previous = current?.billing
    unsubscribe()
    current = undefined
    // If another tab has changed the account, the previous user's visits wait until that user is back.
    previous?.close().catch(() => {})
    if (!account) return

    const billing = createBilling(account.scope, () => void refresh())
    current = { account, billing }
    visits = []
    // The store also notices what other tabs and the service worker change.
    unsubscribe = createWaitingStore(billing).subscribe(() => void refresh())

    // Sends open visits now, and whenever the page wakes up or comes online.
    billing.start()
  }

  const refresh = coalesce(async () => {
    // This is a step of `refresh`, so that no other refresh reads from the closed client.
    if (isSigningOut) {
      // Close while the user's token still works, because the user may never return. It takes three seconds at most.
      await current?.billing.close().catch(() => {})
      isSigningOut = false
      switchAccount(undefined)
      await signOut()
    }

    const signedIn = await getSignedInAccount()
    if (current && current.account.scope !== signedIn?.scope) onUserChanged(signedIn)
    switchAccount(signedIn)
    if (!current) return show(undefined)

    const { account, billing } = current
    // A client has one store, so this is the one that `switchAccount` subscribed to.
    const { phase, writes } = createWaitingStore(billing).getState()
    const [waiting, history, health] = await Promise.all([
      Promise.all(writes.map((write) => readWaitingVisit(billing, write))),
      readHistory(account.scope),
      journalHealth(billing),
    ])

    visits = mergeVisits(visits, waiting, history)
    shown = { account, health, visits, phase, isSigningOut }
    show(shown)
  })

  for (const type of ['online', 'offline', 'pageshow', 'focus']) addEventListener(type, () => void refresh())
  document.addEventListener('visibilitychange', () => void refresh())
  // "Today" depends on the time, and another tab can change the account or the history.
  setInterval(() => {
    if (document.visibilityState === 'visible') void refresh()
  }, 10_000)

  let registration: ServiceWorkerRegistration | undefined
  const workerReady = navigator.serviceWorker?.ready.then((ready) => (registration = ready))
  // The service worker can keep sending for a while after the page has closed.
  addEventListener('pagehide', () => {
    if (registration) resumeInWorker(registration)
  })

  return {
    get current() {
      return current
    },
    refresh,
    async record(visit) {
      if (!current) throw new Error('No user is signed in.')
      const { account, billing } = current
      try {
        // The client checks this too, but only if `credentials` returns within 25 ms.
        if ((await getSignedInAccount())?.scope !== account.scope) throw new Error('The user has changed.')
        await recordVisit(billing, visit)
      } catch (error) {
        // If another user has signed in, this says so, and resets the form.
        await refresh()
        throw error
      }

      // The form shows the visit as soon as this resolves, which can be before the store's next notification.
      if (billing === current?.billing) visits = [...visits, { ...visit, status: 'saved' }]

      // If the app is closed before the visit is sent, Chromium wakes the service worker.
      void workerReady?.then((ready) => requestSync(ready))
      await refresh()
    },
    async sendNow() {
      const summary = await current?.billing.resume({ deadlineMs: 20_000 })
      return !summary || summary.waiting + summary.failed === 0
    },
    async signOut() {
      isSigningOut = true
      if (shown) show({ ...shown, isSigningOut })
      await refresh()
    },
  }
}
