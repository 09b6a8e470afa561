import type { JournalStore } from 'billonce/extend'

/** A user's journal without `listNewest`, whose `list` compares each field of the filter with the entry. */
export function matchEveryField(journal: JournalStore): JournalStore {
  const own: JournalStore = {
    ...journal,
    async list({ states, keyPrefix: _hint, ...equal }, limit, after) {
      const page = await journal.list({ ...equal, states }, limit, after)
      const fields = Object.entries(equal).filter(([, value]) => value !== undefined)
      const entries = page.entries.filter((entry) =>
        fields.every(([name, value]) => Reflect.get(entry, name) === value),
      )
      return { ...page, entries }
    },
  }
  delete own.listNewest
  return own
}
