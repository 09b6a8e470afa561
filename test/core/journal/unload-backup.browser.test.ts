/** When the copies in `localStorage` are saved and moved. test/docs/page-unload.test.ts has real unloads. */
import { sampleEntry } from 'billonce/testing'
import { expect, onTestFinished, test, vi } from 'vitest'
import { createUnloadBackup } from '../../../src/core/journal/indexeddb/unload-backup.ts'
import { newName } from './indexeddb-support.ts'

/** Leaves a copy, as a page does whose first call comes in `pagehide`. Returns a function that opens a later page. */
function leaveCopy() {
  const name = newName()
  function openPage(insert = vi.fn(async () => {})) {
    const backup = createUnloadBackup(name, insert)
    onTestFinished(backup.close)
    return { ...backup, insert }
  }

  const hidden = vi.spyOn(document, 'hidden', 'get').mockReturnValue(true)
  const call = openPage().guard(() => sampleEntry({ state: 'pending' }))
  hidden.mockRestore()
  onTestFinished(call.end)

  expect(call.hasCopy()).toBe(true)
  return openPage
}

test('a copy that cannot be moved stays for the next page, which removes it', async () => {
  const openPage = leaveCopy()
  const pages = [openPage(vi.fn(() => Promise.reject(new Error('The disk is full.')))), openPage(), openPage()]

  for (const page of pages) await page.restore()

  expect(pages.map(({ insert }) => insert.mock.calls.length)).toEqual([1, 1, 0])
})

test('a closed journal moves nothing', async () => {
  const page = leaveCopy()()

  page.close()
  await page.restore()

  expect(page.insert).not.toHaveBeenCalled()
})
