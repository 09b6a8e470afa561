/** Runs worker.ts twice, against a server that loses its first response to each job. */
import { createFakeApi, loseResponse } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { startProgram } from '../start-program.ts'
import { finishedJobs } from './jobs.ts'

const api = createFakeApi({ faults: [loseResponse({ attempt: 1 })] })
const { requests, effects } = api.ledger
const server = await startServer(api)

for (const run of [1, 2]) {
  const [exitCode] = await startProgram(new URL('worker.ts', import.meta.url), { BILLING_URL: server.url }).exited

  console.log(`server  after run ${run}, requests: ${requests.length}, billed: ${effects.length}`)
  if (exitCode !== 0 || effects.length !== finishedJobs.length) process.exitCode = 1
}

await server.close()
