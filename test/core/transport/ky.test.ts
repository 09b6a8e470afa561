/** What a client leaves to ky: it retries a read, never a write, and takes any response. */
import { expect, onTestFinished, test, vi } from 'vitest'
import { requestWithKy } from '../../../src/core/transport/ky.ts'
import { advanceTime, BASE_URL, settled, virtualTime } from '../../support/world.ts'

virtualTime()

/** Like the response of a mock or a native client, it is no `Response`. */
function createPlainResponse(status: number, headers: HeadersInit = {}): Response {
  return { ok: status < 300, status, headers: new Headers(headers) } as Response
}

function request(method: string, sendOnce: () => Promise<Response>, signal = new AbortController().signal) {
  return requestWithKy(`${BASE_URL}v1/charges`, { method, signal }, sendOnce)
}

test.each([200, 402, 503])('returns the %i of a write at once, although it is no Response', async (status) => {
  const response = createPlainResponse(status)
  const sendOnce = vi.fn(() => Promise.resolve(response))

  expect(await settled(request('PUT', sendOnce))).toBe(response)
  expect(sendOnce).toHaveBeenCalledOnce()
})

test('retries a read after a 5xx, and after an error that ky does not know', async () => {
  const found = createPlainResponse(200)
  const sendOnce = vi
    .fn<() => Promise<Response>>()
    .mockResolvedValueOnce(createPlainResponse(502))
    .mockRejectedValueOnce(new Error('other side closed'))
    .mockResolvedValue(found)

  expect(await settled(request('GET', sendOnce))).toBe(found)
})

test('gives a read up after three requests', async () => {
  const sendOnce = vi.fn(() => Promise.resolve(createPlainResponse(500)))

  await expect(settled(request('GET', sendOnce))).rejects.toThrow('500')
  expect(sendOnce).toHaveBeenCalledTimes(3)
})

test("ends a read's wait for Retry-After when its exchange has ended", async () => {
  const exchange = new AbortController()
  const sendOnce = vi.fn(() => Promise.resolve(createPlainResponse(503, { 'retry-after': '3600' })))
  const reading = request('GET', sendOnce, exchange.signal).catch(() => 'ended')
  await advanceTime(1000)

  exchange.abort()

  expect(await reading).toBe('ended')
  expect(vi.getTimerCount()).toBe(0)
})

test('sends a read where signals have no throwIfAborted, as in Expo 57', async () => {
  const original = Object.getOwnPropertyDescriptor(AbortSignal.prototype, 'throwIfAborted')!
  onTestFinished(() => void Object.defineProperty(AbortSignal.prototype, 'throwIfAborted', original))
  Reflect.deleteProperty(AbortSignal.prototype, 'throwIfAborted')
  const found = createPlainResponse(404)

  expect(await settled(request('GET', () => Promise.resolve(found)))).toBe(found)
})
