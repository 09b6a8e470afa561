/** Virtual time for a phone whose server is on a real PostgreSQL. */
import { vi } from 'vitest'
import { flushPending } from '../support/world.ts'

export type Respond = (request: Request) => Response | Promise<Response>

const requestsInFlight = new Set<Promise<unknown>>()

export const failToFetch = (): never => {
  throw new TypeError('Failed to fetch')
}

/** Returns a `fetch` for whose responses {@link advanceTime} waits. */
export function toFetch(respond: Respond): typeof fetch {
  return (url, init) => {
    const response = (async () => await respond(new Request(url, init)))()
    requestsInFlight.add(response)
    return response.finally(() => requestsInFlight.delete(response))
  }
}

/** Advances virtual time, which stands still while PostgreSQL works on a request. */
export async function advanceTime(ms: number): Promise<void> {
  const wait = { isOver: false }
  setTimeout(() => (wait.isOver = true), ms)
  for (;;) {
    await flushPending()
    if (requestsInFlight.size > 0) await Promise.allSettled(requestsInFlight)
    else if (wait.isOver) return
    else await vi.advanceTimersToNextTimerAsync()
  }
}

/** The `postJson` that the mobile guide leaves to the app. */
export function createPostJson(send: typeof fetch, session: { readonly token: string; refresh?(): Promise<unknown> }) {
  return async (path: string, json: object): Promise<unknown> => {
    const post = () =>
      send(`https://api.example.com${path}`, {
        method: 'POST',
        headers: { authorization: `Bearer ${session.token}` },
        body: JSON.stringify(json),
      })

    const response = await post()
    if (response.status !== 401) return await response.json()

    await session.refresh?.()
    return await (await post()).json()
  }
}
