/** Plays a plan and lists what the library did. compare.ts bundles this file once with each version of `src`. */
import type { JournalEntry } from 'billonce/extend'
import type { Plan } from '../liveness/plan.ts'
import type { Process } from '../liveness/process.ts'
import { World } from '../liveness/world.ts'
import { START_MS } from '../timeline.ts'

class TracedWorld extends World {
  readonly trace: string[] = []

  override send(from: Process, url: string, init: RequestInit, isBlocked: boolean): Promise<Response> {
    const sending = super.send(from, url, init, isBlocked)
    const key = new Headers(init.headers).get('idempotency-key') ?? 'none'
    this.#add(from, `sends ${this.requests.at(-1)?.write?.id ?? 'a probe'}, key ${key}`)
    return sending
  }

  override recordStored(by: Process, entry: JournalEntry): void {
    super.recordStored(by, entry)
    this.#add(by, `stores ${entry.operationId} as ${entry.state}`)
  }

  #add({ name, rows }: Process, action: string): void {
    this.trace.push(`${this.line.nowMs - START_MS} ms: ${name} ${action} (${rows} rows read)`)
  }
}

class StrongRef {
  readonly deref: () => object

  constructor(target: object) {
    this.deref = () => target
  }
}

/** Returns a line for each request, each journal write and the end of each pass. */
export async function tracePlan(plan: Plan): Promise<string[]> {
  const world = new TracedWorld(plan)
  const real = { WeakRef, console }

  // An idle tenant's throttle is lost when its client is garbage collected, which no seed controls.
  Object.assign(globalThis, { WeakRef: StrongRef, console: { ...console, warn() {} } })
  try {
    await world.play()
  } finally {
    Object.assign(globalThis, real)
  }

  const ends = world.passes.flatMap(({ process, end }) =>
    end ? `${end.atMs - START_MS} ms: ${process.name} ends a pass` : [],
  )
  return [...world.trace, ...ends]
}
