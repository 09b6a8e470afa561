/** The state of one run of an `onSettled` handler, which calls, passes and `start()` wait for. */
import { runDetached } from '#async-context'
import { createDeferred } from '../async.ts'
import type { Deferred } from '../async.ts'
import type { RunInContext } from '../async-context-none.ts'
import type { OperationIdentity } from '../model/operation/key.ts'

/** A run of an operation's handler, from when it is queued. It may find that nothing is due. */
export class Run {
  readonly identity: OperationIdentity
  /** A call waits for it, so it needs no slot. */
  isForCall = false
  /** Set when it is queued: the context of the code that wanted it, because another run's end may start it. */
  inContext: RunInContext = runDetached
  skipsBackoff = false
  /** The pass or the `start()` that wanted it has ended, so it starts only for a call. */
  isDropped = false
  /** Whether the user's handler is running. */
  isHandling = false
  hasCalledHandler = false
  /** `false` once the operation is known to have no outcome that is due. */
  isDue = true
  /** Set if the run has failed: when to try again, in wall time. */
  retryAtMs: number | undefined
  /** Resolves when the handler has succeeded, which is before that is stored, or else when the run ends. */
  readonly handled: Deferred = createDeferred()
  readonly ended: Deferred = createDeferred()
  /** Ends the wait for the handler. */
  readonly abandon: AbortController = new AbortController()

  constructor({ scope, kind, subject, operationId }: OperationIdentity) {
    this.identity = { scope, kind, subject, operationId }
  }
}

export function toOperationKey({ scope, kind, subject, operationId }: OperationIdentity): string {
  return JSON.stringify([scope, kind, subject, operationId])
}
