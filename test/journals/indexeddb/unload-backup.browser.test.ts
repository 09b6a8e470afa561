/** When the copies in `localStorage` are saved and moved. test/docs/page-unload.test.ts has real unloads. */
import { indexedDbJournal } from 'billonce/stores/indexeddb'
import { expect, onTestFinished, test, vi } from 'vitest'
import { createUnloadBackup } from '../../../src/journals/indexeddb/unload-backup.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { newName, requireListenerTarget } from './support.ts'

function setUpSite() {
  const name = newName()

  function openPage(insert = vi.fn(async () => {})) {
    const backup = createUnloadBackup(name, insert)
    onTestFinished(backup.close)
    return { ...backup, insert }
  }

  /** Opens a page whose first call comes in `pagehide`. Returns whether it has saved a copy. */
  function callWhileLeaving(entry = sampleEntry({ state: 'pending' })): boolean {
    const hidden = vi.spyOn(document, 'hidden', 'get').mockReturnValue(true)
    const call = openPage().guard(() => entry)
    hidden.mockRestore()
    onTestFinished(call.end)
    return call.hasCopy()
  }

  return { name, openPage, callWhileLeaving }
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

test.each([
  ['each endpoint that has an explicit ID', true, 3],
  ['only one of several URLs, which may be the same server', false, 1],
])("stores an operation's copy for %s", async (_, endpointNamed, count) => {
  const { name, callWhileLeaving } = setUpSite()
  const journal = indexedDbJournal({ name })
  onTestFinished(() => journal.close())

  for (const endpoint of ['a', 'b', 'c'])
    callWhileLeaving({ ...sampleEntry({ state: 'pending' }), endpoint, endpointNamed })

  expect((await journal.list({}, 10)).entries).toHaveLength(count)
})

test('a hidden page that closes saves its running call, but none that has ended', async () => {
  const page = setUpSite().openPage()
  await page.restore()
  const hidden = vi.spyOn(document, 'hidden', 'get').mockReturnValue(true)
  onTestFinished(() => hidden.mockRestore())

  const ended = page.guard(() => sampleEntry({ state: 'pending', operationId: 'ended' }))
  const running = page.guard(() => sampleEntry({ state: 'pending', operationId: 'running' }))
  onTestFinished(running.end)
  ended.end()
  dispatchEvent(new Event('pagehide'))

  expect([ended.hasCopy(), running.hasCopy()]).toEqual([false, true])
})

test("does not move another journal's copy", async () => {
  expect(setUpSite().callWhileLeaving()).toBe(true)
  const page = setUpSite().openPage()

  await page.restore()

  expect(page.insert).not.toHaveBeenCalled()
})
