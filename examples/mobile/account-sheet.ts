/** The sign-in screen, and the account sheet with storage persistence and installation. */
import { wakeClients } from 'billonce'
import type { JournalHealth } from 'billonce/admin'
import { requestPersistence } from 'billonce/stores/indexeddb'
import { signIn } from './auth.ts'
import { accounts } from './accounts.ts'
import type { Account } from './accounts.ts'
import { byId, element, setText } from './dom.ts'
import type { Snapshot } from './session.ts'
import { describeSignOut, describeStorage } from './labels.ts'

/** Only Chromium has this event, and TypeScript has no type for it. */
interface InstallPrompt extends Event {
  prompt(): Promise<unknown>
}

export interface AccountSheet {
  show(snapshot: Snapshot | undefined): void
  /** Requests persistent storage once per launch, unless it is already granted. */
  requestPersistenceOnce(): Promise<void>
}

/**
 * @param onChange called after a sign-in, a sign-out or a persistence request
 * @param signOut called when the user taps "Sign out"
 */
export function setUpAccountSheet(onChange: () => Promise<void>, signOut: () => Promise<void>): AccountSheet {
  const sheet = byId('account-sheet', HTMLDialogElement)
  const opener = byId('open-account', HTMLButtonElement)
  const install = byId('install', HTMLButtonElement)
  const installed = byId('installed', HTMLElement)
  const keep = [...document.querySelectorAll<HTMLButtonElement>('.ask-to-keep')]
  let prompt: InstallPrompt | undefined
  let isAsked = false
  let persistence: JournalHealth['persistence'] | undefined

  byId('people', HTMLElement).append(
    ...accounts.map((account) => {
      const button = element(
        'button',
        { type: 'button', class: 'person' },
        element('span', { class: 'avatar', 'aria-hidden': 'true' }, getInitials(account)),
        element('span', { class: 'name' }, account.name),
        element('span', { class: 'what' }, account.round),
      )
      button.addEventListener('click', () => void change(() => signIn(account)))
      return element('li', {}, button)
    }),
  )
  opener.addEventListener('click', () => sheet.showModal())
  byId('sign-out', HTMLButtonElement).addEventListener('click', () => {
    sheet.close()
    void change(signOut)
  })
  // A real app first shows its sign-in form. It must not sign the user out, because the cause may be a dead network.
  byId('sign-in-again', HTMLButtonElement).addEventListener('click', () => wakeClients())
  const change = async (action: () => Promise<void>): Promise<void> => {
    await action()
    await onChange()
    // The pressed button is gone, so move the keyboard focus.
    byId('main', HTMLElement).focus({ preventScroll: true })
  }

  const showInstall = (): void => {
    const isInstalled = matchMedia('(display-mode: standalone)').matches
    install.hidden = isInstalled || !prompt
    setText(
      installed,
      isInstalled
        ? 'Installed on this phone.'
        : prompt
          ? 'As an app it opens from the home screen, also without a network.'
          : 'To install it, choose "Add to home screen" or "Install" in the browser’s menu.',
    )
  }
  addEventListener('beforeinstallprompt', (event) => {
    event.preventDefault()
    prompt = event as InstallPrompt
    showInstall()
  })
  addEventListener('appinstalled', () => {
    prompt = undefined
    showInstall()
  })
  install.addEventListener('click', () => void prompt?.prompt())
  showInstall()

  const ask = async (): Promise<void> => {
    isAsked = true
    // Firefox asks the user, and this waits for the answer.
    persistence = await requestPersistence()
    await onChange()
  }
  for (const button of keep) button.addEventListener('click', () => void ask())

  return {
    async requestPersistenceOnce() {
      if (!isAsked && persistence !== 'persistent') await ask()
    },
    show(snapshot) {
      opener.hidden = snapshot === undefined
      if (!snapshot) return
      const { account, health } = snapshot
      opener.disabled = snapshot.isSigningOut
      setText(byId('initials', HTMLElement), getInitials(account))
      setText(byId('account-initials', HTMLElement), getInitials(account))
      setText(byId('whose', HTMLElement), `, account of ${account.name}`)
      setText(byId('account-name', HTMLElement), account.name)
      setText(byId('account-round', HTMLElement), account.round)
      persistence = health.persistence
      const text = describeStorage(persistence)
      for (const id of ['storage-text', 'account-storage']) setText(byId(id, HTMLElement), text)
      byId('storage', HTMLElement).hidden = snapshot.visits.length === 0
      byId('storage', HTMLElement).dataset['tone'] = persistence === 'persistent' ? 'good' : 'wait'
      for (const button of keep) button.hidden = persistence !== 'not-granted'
      setText(byId('leaving', HTMLElement), describeSignOut(snapshot))
    },
  }
}

function getInitials({ name }: Account): string {
  return name
    .split(' ')
    .map((part) => part.charAt(0))
    .join('')
}
