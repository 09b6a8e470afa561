/**
 * The default journal outside Node and browsers. It rejects every call, because a request must be stored before it is
 * sent. Falling back to memory would silently drop that guarantee.
 */
import { JournalUnavailableError } from '../core/errors.ts'
import { markOpenFailure } from '../core/journal/open-failure.ts'
import type { PageStore } from '../core/journal/page.ts'
import type { JournalStore } from '../core/journal/store.ts'

/** Creates a journal that rejects every call with an error that suggests a journal for this runtime. */
export function defaultJournal(): JournalStore {
  const reject = (): Promise<never> => {
    const message = `This runtime has no default journal, and requests are stored before they are sent. Set the journal option to ${suggestJournal()}. For tests there is memoryJournal().`
    return Promise.reject(markOpenFailure(new JournalUnavailableError(message, { fault: 'unavailable' })))
  }
  return {
    durable: true,
    owner: 'none',
    insert: reject,
    replace: reject,
    get: reject,
    getByKey: reject,
    history: reject,
    listDeliverable: reject,
    countOpen: reject,
    list: reject,
    remove: reject,
    knowsSinceMs: reject,
    isGone: reject,
    close: () => Promise.resolve(),
  }
}

function suggestJournal(): string {
  const { navigator, EdgeRuntime } = globalThis as { navigator?: Partial<Navigator>; EdgeRuntime?: string }
  const turso = 'sqlJournal(libsqlDriver(client)) from billonce/stores/sql, for Turso'
  // Vercel's Edge runtime: https://vercel.com/docs/functions/runtimes/edge#check-if-you're-running-on-the-edge-runtime
  if (EdgeRuntime) return turso
  if (navigator?.userAgent === 'Cloudflare-Workers')
    return 'sqlJournal(d1Driver(env.DB)) or sqlJournal(durableObjectDriver(ctx.storage)) from billonce/stores/sql'
  if (navigator?.product === 'ReactNative') return 'sqlJournal(expoDriver(database)) from billonce/stores/sql'
  return `sqliteJournal({ path }) from billonce/stores/sqlite in Node, indexedDbJournal() from billonce/stores/indexeddb in a browser, or ${turso}`
}

/** A checkout page needs no journal, because its backend deduplicates by order. It keeps its tries in memory here. */
export function defaultPageStore(): PageStore | undefined {
  return undefined
}
