/** A fake page that tests can hide, show and take offline. It counts its event listeners. */
import { setMaxListeners } from 'node:events'
import { vi } from 'vitest'
import { advanceTime } from '../../support/world.ts'

type PageEvent = 'online' | 'pageshow' | 'resume' | 'visibilitychange'
const OF_DOCUMENT: readonly PageEvent[] = ['resume', 'visibilitychange']

export interface Page {
  /** Fires events in one tick, in this order. */
  fire(...names: PageEvent[]): void
  /** Restores the page from the back/forward cache. */
  revive(): void
  /** Sets `navigator.onLine`. */
  online(is: boolean): void
  /** Sets `document.visibilityState`. */
  visible(is: boolean): void
  /** How many listeners there are now. */
  listeners(): number
}

/** Runs `action` inside a fake page, which starts visible and online. */
export async function inPage(action: (page: Page) => Promise<void>): Promise<void> {
  try {
    await action(aPage())
  } finally {
    // Keep the page until stopped deliveries have ended.
    await advanceTime(60_000)
    vi.unstubAllGlobals()
  }
}

function aPage(): Page {
  let listeners = 0
  const counted = (): EventTarget => {
    const target = new EventTarget()
    // A test may have hundreds of clients.
    setMaxListeners(0, target)
    const add = target.addEventListener.bind(target)
    const remove = target.removeEventListener.bind(target)
    target.addEventListener = (...args) => {
      listeners += 1
      add(...args)
    }
    target.removeEventListener = (...args) => {
      listeners -= 1
      remove(...args)
    }
    return target
  }
  const window = counted()
  const document = Object.assign(counted(), { visibilityState: 'visible' })
  vi.stubGlobal('window', window)
  vi.stubGlobal('addEventListener', window.addEventListener.bind(window))
  vi.stubGlobal('removeEventListener', window.removeEventListener.bind(window))
  vi.stubGlobal('document', document)
  vi.stubGlobal('navigator', { onLine: true })
  return {
    fire: (...names) => {
      for (const name of names) (OF_DOCUMENT.includes(name) ? document : window).dispatchEvent(new Event(name))
    },
    revive: () => void window.dispatchEvent(Object.assign(new Event('pageshow'), { persisted: true })),
    online: (is) => vi.stubGlobal('navigator', { onLine: is }),
    visible: (is) => {
      document.visibilityState = is ? 'visible' : 'hidden'
    },
    listeners: () => listeners,
  }
}
