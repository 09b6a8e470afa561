/**
 * A page that unloads usually ends before IndexedDB has stored its last write. `localStorage` is synchronous, so a copy
 * of the entry waits there, and the next page that uses the journal moves it to IndexedDB. Nothing is sent before that.
 *
 * Browsers hide a page as they unload it, either before or after `pagehide`, and a phone may end a hidden page without
 * that event. So copies are saved at both moments. A visible page saves nothing, nor does one that stays hidden.
 */
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import { decodeEntry, encodeEntry } from '../../core/journal/codec.ts'
import type { UnloadGuard } from '../../core/journal/unload-guard.ts'
import { toRowId } from './rows.ts'

/** A tenth of the usual quota, which leaves room for the app's own data. */
const MAX_SAVED_CHARACTERS = 250_000

interface UnloadBackup {
  readonly guard: UnloadGuard
  /** Starts to move the copies that other pages have left. Returns a promise while that lasts, which never rejects. */
  readonly restore: () => Promise<unknown> | undefined
  readonly close: () => void
}

/** @param insert stores an entry, unless the journal already has its operation */
export function createUnloadBackup(
  journalName: string,
  insert: (entry: JournalEntry) => Promise<unknown>,
): UnloadBackup {
  const prefix = `billonce:unstored:${JSON.stringify(journalName)}`
  /** For each call that has no copy yet, the function that saves one. */
  const saveOnHide = new Set<() => void>()
  /** The copies that this page has saved or tried to move, by name, with their lengths. `restore` skips them. */
  const knownCopies = new Map<string, number>()
  const runningMoves = new Set<Promise<unknown>>()

  /**
   * Every call of the journal runs `restore`, which reads `localStorage` only if it may have new copies: at the first
   * call (`unused`), and after another page may have written to it (`outdated`).
   */
  let state: 'unused' | 'outdated' | 'up-to-date' | 'closed' = 'unused'
  /** Set from the event that hides the page until the next timer, because the app's listener may run after ours. */
  let isBeingHidden = false

  /** Kept, because in WebKit the global `localStorage` is null once the page has called `window.close()`. */
  let storage: Storage | undefined
  const getStorage = (): Storage => (storage ??= localStorage)

  const listeners = Object.entries({
    visibilitychange: saveAllIfHidden,
    pagehide: saveAllIfHidden,
    // Without these, `cancel` would miss the write of a tab that has just closed, and a later page would bill it.
    storage: markOutdated,
    pageshow: markOutdated,
  })

  // Saving this page's copies.

  const guard: UnloadGuard = (buildEntry) => {
    // If this is the journal's first call, that also adds the listeners, and sets `isBeingHidden`.
    void restore()

    let copyName: string | undefined
    const save = (): void => {
      const entry = buildEntry()
      if (entry) copyName = saveCopy(entry)
    }

    if (isBeingHidden) tryInPage(save)
    else saveOnHide.add(save)

    return {
      hasCopy: () => copyName !== undefined,
      end() {
        saveOnHide.delete(save)
        tryInPage(() => {
          if (copyName) removeCopy(copyName)
        })
      },
    }
  }

  function saveAllIfHidden(): void {
    if (!document.hidden) return

    isBeingHidden = true
    setTimeout(() => (isBeingHidden = false))

    for (const save of saveOnHide) tryInPage(save)
    saveOnHide.clear()
  }

  /** @returns the copy's name, or `undefined` if it was not saved */
  function saveCopy(entry: JournalEntry): string | undefined {
    // As in the journal, the first call for an operation stands.
    const name = prefix + toRowId(entry)
    if (getStorage().getItem(name)) return undefined

    const text = encodeEntry(entry)
    const usedCharacters = [...knownCopies.values()].reduce((sum, length) => sum + length, 0)
    if (usedCharacters + text.length > MAX_SAVED_CHARACTERS) return undefined

    getStorage().setItem(name, text)
    knownCopies.set(name, text.length)
    return name
  }

  function removeCopy(name: string): void {
    knownCopies.delete(name)
    getStorage().removeItem(name)
  }

  // Moving other pages' copies to IndexedDB.

  function restore(): Promise<unknown> | undefined {
    if (state === 'unused') tryInPage(startListening)
    if (state === 'outdated') tryInPage(startMoves)

    return runningMoves.size > 0 ? Promise.all(runningMoves) : undefined
  }

  function startListening(): void {
    state = 'outdated'
    for (const [type, listener] of listeners) globalThis.addEventListener(type, listener)

    // The journal may first be used in `pagehide`, which is too late for the listeners.
    saveAllIfHidden()
  }

  function markOutdated(): void {
    state = 'outdated'
  }

  function startMoves(): void {
    state = 'up-to-date'

    for (const name of Object.keys(getStorage())) {
      if (!name.startsWith(prefix) || knownCopies.has(name)) continue

      // A copy that cannot be moved, as on a full disk, stays for the next page.
      const forget = (): boolean => runningMoves.delete(moving)
      const moving = moveCopy(name).then(forget, forget)
      runningMoves.add(moving)
    }
  }

  async function moveCopy(name: string): Promise<void> {
    const text = getStorage().getItem(name) ?? ''
    knownCopies.set(name, text.length)

    await insert(decodeEntry(text))
    removeCopy(name)
  }

  function close(): void {
    state = 'closed'
    for (const [type, listener] of listeners) tryInPage(() => globalThis.removeEventListener(type, listener))
  }

  return { guard, restore, close }
}

/** Does nothing in a worker or on a server, and never throws. */
function tryInPage(work: () => void): void {
  try {
    if (typeof document !== 'undefined') work()
  } catch {
    // `localStorage` is blocked or full. The call still goes to IndexedDB, and reports its own errors.
  }
}
