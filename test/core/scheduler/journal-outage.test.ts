/** What a worker that only delivers logs while its journal is gone. */
import { JournalUnavailableError, memoryJournal, setLogger } from 'billonce'
import { postgresJournal } from 'billonce/postgres'
import { createTenants } from 'billonce/tenants'
import { status } from 'billonce/testing'
import { beforeEach, describe, expect, test } from 'vitest'
import { casesOfRun } from '../../support/length.ts'
import { advanceTime, BASE_URL, settled, setUp, virtualTime } from '../../support/world.ts'
import { interceptJournal } from '../delivery/fault-injection.ts'

const MINUTE_MS = 60_000
const SCOPES = ['a/test', 'b/test', 'c/test']

virtualTime()

let lines: string[] = []
beforeEach(() => {
  lines = []
  setLogger({ warn: (line) => lines.push(line), error: (line) => lines.push(line) })
  return () => setLogger(undefined)
})

const hang = (): Promise<never> => new Promise(() => {})
const refuse = (): Promise<never> => Promise.reject(new Error('postgres://ada:hunter2@db'))

/** Three scopes, each with a write that stays open until the server's faults are cleared. */
async function setUpWorker(kind: 'clients' | 'tenants') {
  const database: { fault?: ((method: string) => Promise<never> | undefined) | undefined } = {}
  const journal = new Proxy(memoryJournal(), {
    get(store, name) {
      const member: unknown = Reflect.get(store, name)
      if (typeof member !== 'function') return member
      return (...args: unknown[]): unknown => database.fault?.(String(name)) ?? member.apply(store, args)
    },
  })
  const { anotherClient, fakeApi } = setUp({ journal, fakeApi: { faults: [status(503)] } })

  for (const scope of SCOPES) {
    const producer = anotherClient({ scope })
    await settled(producer.recordUsage({ meter: 'pages', quantity: 1 }, { operationId: 'job-1', background: true }))
    await settled(producer.close())
  }

  const start = () => {
    const workers =
      kind === 'clients'
        ? [...SCOPES, 'idle/test'].map((scope) => anotherClient({ scope }))
        : [
            createTenants({
              baseUrl: BASE_URL,
              journal,
              fetch: fakeApi.fetch,
              credentials: ({ scope }) => ({ scope, headers: {} }),
            }),
          ]
    for (const worker of workers) worker.start()
    return () => settled(Promise.all(workers.map((worker) => worker.close())))
  }
  const runFor = (minutes: number, fault?: typeof database.fault): Promise<void> => {
    database.fault = fault
    return advanceTime(minutes * MINUTE_MS)
  }

  const close = start()
  await runFor(1.1)
  return { fakeApi, start, close, runFor }
}

describe.for(casesOfRun(['clients', 'tenants'] as const))('%s on one journal', (kind) => {
  test.for(
    casesOfRun([
      ['timeout', hang],
      ['unavailable', refuse],
    ] as const),
  )('log each outage once, and deliver afterwards (%s)', { tags: 'full' }, async ([name, fault]) => {
    const { fakeApi, runFor } = await setUpWorker(kind)
    const line = expect.stringContaining(`cannot read its journal (${name})`)

    await runFor(120, fault)
    expect(lines).toEqual([line])

    fakeApi.faults.clear()
    await runFor(20)
    expect(fakeApi.ledger.effects).toHaveLength(3)

    await runFor(10, fault)
    expect(lines).toEqual([line, line])
    expect(lines.join()).not.toContain('hunter2')
  })

  test('log nothing for single failed polls', { tags: 'full' }, async () => {
    const { runFor } = await setUpWorker(kind)
    for (const _ of [1, 2, 3]) {
      await runFor(0.5, refuse)
      await runFor(5)
    }
    expect(lines).toEqual([])
  })

  test('log once if only some reads fail', { tags: 'full' }, async () => {
    const { runFor } = await setUpWorker(kind)
    await runFor(60, (method) => (method === 'listDeliverable' ? refuse() : undefined))
    expect(lines).toHaveLength(1)
  })

  test('log nothing for a read that fails after close()', async () => {
    const { runFor, close } = await setUpWorker(kind)
    await runFor(0.5, refuse)
    await runFor(0.5, hang)
    await close()
    await runFor(10, hang)
    expect(lines).toEqual([])
  })

  test('log nothing if the journal was closed', async () => {
    const { runFor } = await setUpWorker(kind)
    await runFor(10, () => Promise.reject(new JournalUnavailableError('The journal was closed.', { fault: 'closed' })))
    expect(lines).toEqual([])
  })

  test('log the next outage after they were replaced during one', { tags: 'full' }, async () => {
    const { runFor, close, start } = await setUpWorker(kind)
    await runFor(5, refuse)
    await close()
    await runFor(1)

    start()
    await runFor(1)
    await runFor(5, refuse)
    expect(lines).toHaveLength(2)
  })
})

test('the log names the settings that a blocked pg pool lacks', async () => {
  const pool = { connect: hang, options: {}, waitingCount: 1 }
  setUp({ journal: postgresJournal({ pool, schema: 'billonce' }) }).billing.start()

  await advanceTime(5 * MINUTE_MS)
  expect(lines).toEqual([expect.stringContaining('failoverSettings')])
})

test('resume() throws if the journal does not respond within timeLimitMs', async () => {
  const { billing } = setUp({ journal: interceptJournal(memoryJournal(), hang) })

  await expect(settled(billing.resume({ timeLimitMs: 2000 }))).rejects.toThrow('did not respond within timeLimitMs')
})
