/** Runs the store suite on the IndexedDB journal. */
import { indexedDbJournal } from 'billonce/stores/indexeddb'
import { describe, test } from 'vitest'
import type { StoreLocation } from '../../../src/testing/store-suite.ts'
import { storeSuite } from '../../../src/testing/store-suite.ts'
import { newName, openRaw } from './support.ts'
import {
  testAcceptedAlerts,
  testAtomicRemoval,
  testCustomerFilter,
  testLargeEntries,
  testListingOrder,
} from '../own-cases.ts'

describe('indexedDbJournal', () => {
  const createPlace = (): StoreLocation => {
    const name = newName()
    return {
      keeps: true,
      open: () => indexedDbJournal({ name }),
      async editText({ endpoint, key }, edit) {
        const database = await openRaw(name)
        const transaction = database.transaction('entries', 'readwrite')
        const store = transaction.objectStore('entries')
        const id = JSON.stringify([endpoint, key])
        const reading = store.get(id)
        reading.onsuccess = () => {
          const row = reading.result as { readonly text: string }
          store.put({ ...row, text: edit(row.text) }, id)
        }
        await new Promise((resolve) => {
          transaction.oncomplete = resolve
        })
        database.close()
      },
      dispose: () => {},
    }
  }
  for (const { name, run } of storeSuite(createPlace)) test(`${name}`, run)
  testListingOrder(createPlace)
  testLargeEntries(createPlace)
  testAcceptedAlerts(createPlace)
  testCustomerFilter(createPlace)
  testAtomicRemoval(createPlace)
})
