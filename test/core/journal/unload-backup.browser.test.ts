/** When the copies in `localStorage` are saved and moved. test/docs/page-unload.test.ts has real unloads. */
import { sampleEntry } from 'billonce/testing'
import { expect, onTestFinished, test, vi } from 'vitest'
import { createUnloadBackup } from '../../../src/core/journal/indexeddb/unload-backup.ts'
import { newName, requireListenerTarget } from './indexeddb-support.ts'

function setUpSite() {
  const name = newName()

  function openPage(insert = vi.fn(async () => {})) {
    const backup = createUnloadBackup(name, insert)
    onTestFinished(backup.close)
    return { ...backup, insert }
  }

  /** Opens a page whose first call comes in `pagehide`. Returns whether it has saved a copy. */
  function callWhileLeaving(): boolean {
    const hidden = vi.spyOn(document, 'hidden', 'get').mockReturnValue(true)
    const call = openPage().guard(() => sampleEntry({ state: 'pending' }))
    hidden.mockRestore()
    onTestFinished(call.end)
    return call.hasCopy()
  }

  return { openPage, callWhileLeaving }
}

test("a second call does not replace an operation's copy", () => {
  const { callWhileLeaving } = setUpSite()

  expect(callWhileLeaving()).toBe(true)
  expect(callWhileLeaving()).toBe(false)
})

test('saves a copy if a tracer has wrapped addEventListener', () => {
  requireListenerTarget()

  expect(setUpSite().callWhileLeaving()).toBe(true)
})

test.each(['storage', 'pageshow'])('an open page finds a new copy after the event %s', async (type) => {
  const { openPage, callWhileLeaving } = setUpSite()
  const page = openPage()
  await page.restore()
  callWhileLeaving()

  dispatchEvent(new Event(type))
  await page.restore()

  expect(page.insert).toHaveBeenCalledOnce()
})

test('a copy that cannot be moved stays for the next page, which removes it', async () => {
  const { openPage, callWhileLeaving } = setUpSite()
  const pages = [openPage(vi.fn(() => Promise.reject(new Error('The disk is full.')))), openPage(), openPage()]
  callWhileLeaving()

  for (const page of pages) await page.restore()

  expect(pages.map(({ insert }) => insert.mock.calls.length)).toEqual([1, 1, 0])
})

test('a closed journal moves nothing', async () => {
  const { openPage, callWhileLeaving } = setUpSite()
  const page = openPage()
  expect(callWhileLeaving()).toBe(true)

  page.close()
  await page.restore()

  expect(page.insert).not.toHaveBeenCalled()
})
