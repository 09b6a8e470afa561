/**
 * A page that unloads usually ends before IndexedDB has stored its last write. `localStorage` is synchronous, so such an
 * entry waits there, and the next page that uses the journal moves it. Nothing is sent before that.
 *
 * Browsers hide a page as they unload it, either before or after `pagehide`, and a phone may end a hidden page without
 * that event. So entries are saved at both moments. A visible page saves nothing, nor does one that stays hidden.
 */
import type { JournalEntry } from '../../model/entry/entry.ts'
import { decodeEntry, encodeEntry } from '../codec.ts'
import type { UnloadGuard } from '../unload-guard.ts'
import { toRowId } from './rows.ts'

/** A tenth of the usual quota, which leaves room for the app's own data. */
const MAX_SAVED_CHARACTERS = 250_000

interface UnloadBackup {
  readonly guard: UnloadGuard
  /** Starts to move the entries that other pages have left. Returns a promise while that lasts, which never rejects. */
  readonly restore: () => Promise<unknown> | undefined
  readonly close: () => void
}

/** @param insert stores an entry, unless the journal already has its operation */
export function createUnloadBackup(
  journalName: string,
  insert: (entry: JournalEntry) => Promise<unknown>,
): UnloadBackup {
  const prefix = `billonce:unstored:${JSON.stringify(journalName)}`
  const unsaved = new Set<() => void>()
  /** The lengths of the items that this page has saved or found, by name. */
  const lengths = new Map<string, number>()
  const moves = new Set<Promise<unknown>>()
  /** Kept, because in WebKit the global `localStorage` is null once the page has called `window.close()`. */
  let storage: Storage | undefined
  const getStorage = (): Storage => (storage ??= localStorage)
  let hasStarted = false
  let hasLooked = false
  let mayBeUnloading = false

  function setListeners(method: 'addEventListener' | 'removeEventListener'): void {
    for (const type of ['visibilitychange', 'pagehide']) globalThis[method](type, onHide)
    // Otherwise `cancel` would miss the write of a tab that has just closed, and a later page would bill it.
    for (const type of ['storage', 'pageshow']) globalThis[method](type, lookAgain)
  }

  function onHide(): void {
    if (!document.hidden) return

    // The app's own listener may run after this one.
    mayBeUnloading = true
    setTimeout(() => (mayBeUnloading = false))
    for (const save of unsaved) tryInPage(save)
    unsaved.clear()
  }

  function lookAgain(): void {
    hasLooked = false
  }

  function remove(name: string): void {
    lengths.delete(name)
    getStorage().removeItem(name)
  }

  async function move(name: string): Promise<void> {
    const text = getStorage().getItem(name) ?? ''
    lengths.set(name, text.length)
    await insert(decodeEntry(text))
    remove(name)
  }

  function look(): void {
    hasLooked = true
    if (!hasStarted) {
      hasStarted = true
      setListeners('addEventListener')
      // The journal may first be used in `pagehide`.
      onHide()
    }

    for (const name of Object.keys(getStorage())) {
      if (!name.startsWith(prefix) || lengths.has(name)) continue

      // An entry that cannot be moved, as on a full disk, stays for the next page.
      const end = (): boolean => moves.delete(moving)
      const moving = move(name).then(end, end)
      moves.add(moving)
    }
  }

  function restore(): Promise<unknown> | undefined {
    if (!hasLooked) tryInPage(look)
    return moves.size > 0 ? Promise.all(moves) : undefined
  }

  const guard: UnloadGuard = (buildEntry) => {
    void restore()

    let removeSaved: (() => void) | undefined
    const save = (): void => {
      const entry = buildEntry()
      if (!entry) return

      const name = prefix + toRowId(entry)
      const text = encodeEntry(entry)
      const total = [...lengths.values()].reduce((sum, length) => sum + length, text.length)
      // As in the journal, the first call for an operation stands.
      if (getStorage().getItem(name) || total > MAX_SAVED_CHARACTERS) return

      getStorage().setItem(name, text)
      lengths.set(name, text.length)
      removeSaved = () => remove(name)
    }

    if (mayBeUnloading) tryInPage(save)
    else unsaved.add(save)

    return {
      hasCopy: () => removeSaved !== undefined,
      end() {
        unsaved.delete(save)
        if (removeSaved) tryInPage(removeSaved)
      },
    }
  }

  function close(): void {
    hasLooked = true
    tryInPage(() => setListeners('removeEventListener'))
  }

  return { guard, restore, close }
}

function tryInPage(work: () => void): void {
  try {
    if (typeof document !== 'undefined') work()
  } catch {
    // `localStorage` is blocked or full. The call still goes to IndexedDB, and reports its own errors.
  }
}
