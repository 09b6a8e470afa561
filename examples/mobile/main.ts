/** The entry point of the page. The billing code is in billing.ts, visits.ts and session.ts. */
import { NotCancelableError, RevisionRefusedError } from 'billonce'
import { retryOperation } from 'billonce/admin'
import { setUpAccountSheet } from './account-sheet.ts'
import type { Account } from './accounts.ts'
import { reportAlerts } from './alerts.ts'
import type { ReportResult } from './alerts.ts'
import { setUpDevPanel } from './dev-panel.ts'
import { setUpVisitForm } from './visit-form.ts'
import { byId, element, ignoreSecondTap, setText } from './dom.ts'
import { createSessionManager } from './session.ts'
import type { Snapshot } from './session.ts'
import { setUpVisitList } from './visit-list.ts'
import { getStatusBar } from './labels.ts'
import { METER } from './visits.ts'
import type { Visit } from './visits.ts'

const TOAST_MS = 6_000

const bar = byId('bar', HTMLElement)
const toast = byId('toast', HTMLElement)
const sendNow = byId('send-now', HTMLButtonElement)
const devPanel = setUpDevPanel(() => report(0))
const session = createSessionManager(show, showUserChange)
const account = setUpAccountSheet(
  () => session.refresh(),
  () => session.signOut(),
)
const list = setUpVisitList({ withdraw: (visit) => void withdraw(visit), sendAgain: (visit) => void sendAgain(visit) })
const form = setUpVisitForm({
  async record(visit) {
    await session.record(visit)
    // Now there is something to lose, and the user has just tapped.
    void account.requestPersistenceOnce()
  },
  withdraw: (visit) => void withdraw(visit),
  sendAgain: (visit) => void sendAgain(visit),
})
let shownScope: string | undefined
let stopLogging = (): void => {}
/** The waiting store lists a rejection a second late, so its toast waits until the list agrees with it. */
let rejectedAgainId: string | undefined
let toastTimer: ReturnType<typeof setTimeout> | undefined

function show(snapshot: Snapshot | undefined): void {
  if (shownScope !== snapshot?.account.scope) {
    shownScope = snapshot?.account.scope
    stopLogging()
    stopLogging = session.current?.billing.subscribe((event) => devPanel.logEvent(event)) ?? stopLogging
    form.reset()
    hideToast()
    ignoreSecondTap()
    // The report needs a signed-in user, who may leave again within the hour.
    if (document.body.dataset['signedIn'] === 'false') void report()
  }
  document.body.dataset['signedIn'] = String(snapshot !== undefined)
  byId('sign-in', HTMLElement).hidden = snapshot !== undefined
  byId('app', HTMLElement).hidden = snapshot === undefined
  byId('app', HTMLElement).inert = snapshot?.isSigningOut === true
  byId('status', HTMLElement).hidden = snapshot === undefined
  account.show(snapshot)
  if (!snapshot) return
  const { health } = snapshot
  const now = getStatusBar(snapshot, Date.now(), navigator.onLine)
  bar.dataset['tone'] = now.tone
  setText(byId('bar-text', HTMLElement), now.text)
  sendNow.hidden = now.action !== 'send-now'
  byId('sign-in-again', HTMLElement).hidden = now.action !== 'sign-in'
  const others = health.status === 'readable' ? health.openElsewhere : 0
  byId('others', HTMLElement).hidden = others === 0
  setText(
    byId('others-text', HTMLElement),
    others === 1
      ? 'A visit of another user waits on this phone until they sign in.'
      : `${others} visits of another user wait on this phone until they sign in.`,
  )
  form.show(snapshot)
  list.show(snapshot)

  // After a second rejection, the list looks as it did before the tap.
  const resent = snapshot.visits.find(({ id }) => id === rejectedAgainId)
  if (resent?.status === 'rejected') {
    rejectedAgainId = undefined
    showToast(`Not accepted again. ${resent.message}`)
  }
}

sendNow.addEventListener('click', () => void tryNow())

async function tryNow(): Promise<void> {
  // `disabled` would take the keyboard focus away.
  if (sendNow.ariaDisabled === 'true') return
  sendNow.ariaDisabled = 'true'
  hideToast()

  const isDone = await session.sendNow().catch(() => false)
  sendNow.ariaDisabled = 'false'
  if (!isDone) showToast('Still not confirmed. This phone keeps trying.')
}

/** A saved visit may have reached the server. Only `cancel` can tell whether it is too late. */
async function withdraw({ id }: Visit): Promise<void> {
  try {
    await session.current?.billing.cancel({ kind: 'usage', subject: METER, operationId: id })
  } catch (error) {
    const isTooLate = error instanceof NotCancelableError
    showNotice(
      'Could not withdraw it',
      isTooLate ? 'It may have reached the office already. Ask them to correct it.' : 'Please try again.',
    )
  }
}

/** Sends a rejected visit again as its next revision, once the cause has been fixed. */
async function sendAgain({ id }: Visit): Promise<void> {
  const billing = session.current?.billing
  if (!billing) return
  hideToast()

  // Without `keepAlert`, a second rejection would count as handled, and the unbilled visit would leave the list.
  const decision = { by: 'the signed-in user', why: 'pressed Send again', keepAlert: true }
  try {
    const outcome = await retryOperation(billing, { kind: 'usage', subject: METER, operationId: id }, decision)
    if (outcome.status !== 'rejected') return

    rejectedAgainId = id
    await session.refresh()
  } catch (error) {
    // An earlier tap or another tab has already sent it again.
    if (error instanceof RevisionRefusedError && error.reason === 'nothing-to-retry') return
    showToast('Could not send it again.')
  }
}

function showUserChange(next: Account | undefined): void {
  const what = next ? `${next.name} has signed in` : 'you have signed out'
  showNotice('The user has changed', `In another tab, ${what}. A visit that was still in the form is not recorded.`)
}

/** Alerts stay in the journal, so the next report makes up for one that fails. */
async function report(olderThanMs?: number): Promise<ReportResult | undefined> {
  const result = await reportAlerts(olderThanMs).catch(() => undefined)
  await session.refresh()
  return result
}

/** Shows the result of a tap that changes nothing else on the screen. Unlike a notice, it does not interrupt the user. */
function showToast(text: string): void {
  // A new element is animated and announced even if the text is the same.
  toast.replaceChildren(element('span', {}, text))
  clearTimeout(toastTimer)
  toastTimer = setTimeout(hideToast, TOAST_MS)
}

function hideToast(): void {
  toast.replaceChildren()
}

function showNotice(title: string, text: string): void {
  setText(byId('notice-title', HTMLElement), title)
  setText(byId('notice-text', HTMLElement), text)
  byId('notice', HTMLDialogElement).showModal()
  ignoreSecondTap()
}

// Besides Escape, a sheet's close button and a tap on the backdrop close it.
for (const sheet of document.querySelectorAll('dialog')) {
  sheet.addEventListener('click', (event) => {
    if (event.target === sheet) sheet.close()
  })
  for (const close of sheet.querySelectorAll('.close')) close.addEventListener('click', () => sheet.close())
}

void session.refresh()

void report()
setInterval(() => void report(), 3_600_000)

// The service worker is optional. Without it, the app needs a network to open.
navigator.serviceWorker?.register('./worker.js').catch(() => {})
