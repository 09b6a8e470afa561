/** Kills worker.ts after the server has charged, and restarts it without its order. */
import { createFakeApi } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { startProgram } from '../start-program.ts'

const api = createFakeApi()
const { requests, effects } = api.ledger
const server = await startServer({
  async handle(request) {
    const response = await api.handle(request)
    if (requests.length === 1) firstWorker.kill('SIGKILL')
    return response
  },
})

const program = new URL('worker.ts', import.meta.url)
const firstWorker = startProgram(program, { BILLING_URL: server.url }, ['order-991'])
await firstWorker.exited
console.log('server  has charged, but the worker was killed before the response')

await startProgram(program, { BILLING_URL: server.url }).exited
await server.close()

const keys = new Set(requests.map(({ key }) => key))
console.log(`server  requests: ${requests.length}, keys: ${keys.size}, charges: ${effects.length}`)
if (effects.length !== 1) process.exitCode = 1
