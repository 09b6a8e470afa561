/**
 * The Node wrapper of lazy-body.ts. It holds back responses until the end of the current event loop turn, and then
 * resolves them together. Processing responses in batches takes less CPU than processing each one fully between two
 * socket reads.
 */
import { fetchWithLazyBody as send } from './lazy-body.ts'

export function fetchWithLazyBody(
  runtimeName: string,
  input: string | URL | Request,
  init: RequestInit | undefined,
  beforeSend: () => void,
): Promise<Response> | undefined {
  const response = send(runtimeName, input, init, beforeSend)
  // Batch only in Node. A test that fakes `setImmediate` can make `scheduler.yield()` hang in Bun, but not in Node.
  return runtimeName.startsWith('Node') ? response?.then(waitForEndOfTurn) : response
}

/** Resolves at the end of the current event loop turn. Set only while a response is waiting for that. */
let turn: Promise<void> | undefined

async function waitForEndOfTurn(response: Response): Promise<Response> {
  turn ??= globalThis.process?.getBuiltinModule?.('node:timers/promises').scheduler.yield()
  await turn
  turn = undefined
  return response
}
