/** The form that records a visit. It is then replaced by the visit's status, until the user starts the next visit. */
import { randomOperationId } from 'billonce'
import { getSiteName } from './accounts.ts'
import type { Site } from './accounts.ts'
import { byId, element, icon, ignoreSecondTap, setText } from './dom.ts'
import type { Snapshot } from './session.ts'
import type { NewVisit, Visit } from './visits.ts'
import { formatMinutes, getStatus } from './labels.ts'

const STEP_MINUTES = 5
const DEFAULT_MINUTES = 30
const MAX_MINUTES = 24 * 60

export interface VisitFormActions {
  record(visit: NewVisit): Promise<void>
  withdraw(visit: Visit): void
  sendAgain(visit: Visit): void
}

export interface VisitForm {
  show(snapshot: Snapshot): void
  /** Another account has signed in. */
  reset(): void
}

export function setUpVisitForm(actions: VisitFormActions): VisitForm {
  const form = byId('compose', HTMLFormElement)
  const done = byId('done', HTMLElement)
  const tiles = byId('sites', HTMLElement)
  const minutes = byId('minutes', HTMLInputElement)
  const fewer = byId('fewer', HTMLButtonElement)
  const more = byId('more', HTMLButtonElement)
  const button = byId('record', HTMLButtonElement)
  const label = byId('record-label', HTMLElement)
  const problem = byId('problem', HTMLElement)
  const withdraw = byId('done-withdraw', HTMLButtonElement)
  const again = byId('done-again', HTMLButtonElement)
  const next = byId('next', HTMLButtonElement)
  const badge = byId('done-badge', HTMLElement)
  let sites: readonly Site[] = []
  /**
   * Never preselected. "Record" takes the place of "Next visit", so a double tap or a repeated Enter would bill a visit
   * that the technician has not made.
   */
  let chosen: string | undefined
  let isRecording = false
  /** Set by the first submit. */
  let draft: Pick<NewVisit, 'id' | 'endedAtMs'> | undefined
  let isRecorded = false
  let shown: Visit | undefined

  const readMinutes = (): number | undefined => {
    // `Number` alone would also accept `1e3` and `0x10`.
    if (!/^\d+$/.test(minutes.value.trim())) return undefined

    const number = Number(minutes.value)
    return number >= 1 && number <= MAX_MINUTES ? number : undefined
  }
  const showValue = (): void => {
    const now = readMinutes()
    const text = now === undefined ? 'Record' : `Record ${formatMinutes(now)}`
    setText(label, chosen === undefined ? 'Choose a site' : text)
    button.disabled = chosen === undefined
    fewer.disabled = now !== undefined && now <= 1
    more.disabled = now !== undefined && now >= MAX_MINUTES
    minutes.setAttribute('aria-invalid', String(now === undefined))
  }
  const step = (by: number): void => {
    const now = readMinutes() ?? DEFAULT_MINUTES
    // To the next round number first: 7 becomes 10, not 12.
    const stepped =
      by > 0
        ? Math.floor(now / STEP_MINUTES) * STEP_MINUTES + STEP_MINUTES
        : Math.ceil(now / STEP_MINUTES) * STEP_MINUTES - STEP_MINUTES
    minutes.value = String(Math.min(MAX_MINUTES, Math.max(1, stepped)))
    showProblem()
    showValue()
  }
  const showProblem = (text = ''): void => {
    setText(problem, text)
    problem.hidden = text === ''
  }
  const toggle = (): void => {
    if (form.hidden !== isRecorded) ignoreSecondTap()
    form.hidden = isRecorded
    done.hidden = !isRecorded
  }

  fewer.addEventListener('click', () => step(-STEP_MINUTES))
  more.addEventListener('click', () => step(STEP_MINUTES))
  minutes.addEventListener('input', () => {
    showProblem()
    showValue()
  })
  minutes.addEventListener('focus', () => minutes.select())
  tiles.addEventListener('change', (event) => {
    chosen = (event.target as HTMLInputElement).value
    showProblem()
    showValue()
  })

  form.addEventListener('submit', (event) => {
    event.preventDefault()
    const site = sites.find(({ customer }) => customer === chosen)
    const time = readMinutes()
    if (isRecording || !site) return
    if (time === undefined) {
      showProblem(`Enter whole minutes, from 1 to ${MAX_MINUTES}.`)
      return minutes.focus()
    }
    isRecording = true
    // A change of user resets the form, which must then not show this visit's result.
    const submitted = (draft ??= { id: randomOperationId(), endedAtMs: Date.now() })
    button.setAttribute('aria-disabled', 'true')
    actions
      .record({ ...submitted, customer: site.customer, minutes: time })
      .then(
        () => {
          if (draft !== submitted) return
          isRecorded = true
          showProblem()
          // Update the card before showing it. Otherwise its button would withdraw the previous visit.
          if (latest) showDone(latest)
          toggle()
          next.focus()
          navigator.vibrate?.(12)
        },
        () => draft === submitted && showProblem('It could not be saved on this phone. Please try again.'),
      )
      .finally(() => {
        isRecording = false
        button.removeAttribute('aria-disabled')
      })
  })
  next.addEventListener('click', () => {
    draft = undefined
    isRecorded = false
    chosen = undefined
    minutes.value = String(DEFAULT_MINUTES)
    showValue()
    toggle()
    if (latest) show(latest)
    tiles.querySelector('input')?.focus()
  })
  withdraw.addEventListener('click', () => shown && actions.withdraw(shown))
  again.addEventListener('click', () => shown && actions.sendAgain(shown))
  showValue()

  let latest: Snapshot | undefined
  const show = (snapshot: Snapshot): void => {
    latest = snapshot
    const today = new Date().toDateString()
    const todays = snapshot.visits.filter(({ endedAtMs }) => new Date(endedAtMs).toDateString() === today)
    const visited = new Set(todays.filter(({ status }) => status !== 'withdrawn').map(({ customer }) => customer))
    if (sites !== snapshot.account.sites) {
      sites = snapshot.account.sites
      tiles.replaceChildren(...sites.map(createTile))
    }
    for (const input of tiles.querySelectorAll('input')) {
      input.checked = input.value === chosen
      const been = input.parentElement?.querySelector<HTMLElement>('.been')
      if (been) been.hidden = !visited.has(input.value)
      const booked = input.parentElement?.querySelector<HTMLElement>('.booked')
      const bookedMinutes = todays
        .filter(({ status, customer }) => status === 'booked' && customer === input.value)
        .reduce((sum, visit) => sum + visit.minutes, 0)
      if (booked) setText(booked, bookedMinutes ? `${formatMinutes(bookedMinutes)} booked` : '')
    }
    showDone(snapshot)
    // A write that timed out may have been stored after all.
    if (shown && !isRecording) isRecorded = true
    toggle()
  }
  const showDone = (snapshot: Snapshot): void => {
    shown = snapshot.visits.find((visit) => visit.id === draft?.id)
    if (!shown) return
    const status = getStatus(shown)
    if (done.dataset['look'] !== status.look) badge.replaceChildren(icon(status.look))
    done.dataset['look'] = status.look
    setText(byId('done-title', HTMLElement), status.label)
    setText(byId('done-what', HTMLElement), `${getSiteName(shown.customer)}, ${formatMinutes(shown.minutes)}`)
    setText(byId('done-more', HTMLElement), status.detail)
    const pressed = [withdraw, again].find((one) => one === document.activeElement)
    withdraw.hidden = status.canWithdraw !== true
    again.hidden = status.canSendAgain !== true
    if (pressed?.hidden) next.focus()
  }

  return {
    show,
    reset() {
      draft = undefined
      isRecorded = false
      shown = undefined
      chosen = undefined
      sites = []
      minutes.value = String(DEFAULT_MINUTES)
      showProblem()
      showValue()
      toggle()
    },
  }
}

function createTile({ customer, name, what }: Site): HTMLElement {
  return element(
    'label',
    { class: 'tile' },
    element('input', { type: 'radio', name: 'site', value: customer }),
    element('span', { class: 'name' }, name),
    element('span', { class: 'what' }, what),
    element('span', { class: 'booked' }),
    element('span', { class: 'been', hidden: '' }, icon('tick'), element('span', { class: 'unseen' }, 'visited today')),
  )
}
