/**
 * Usage: `backend.ts <database> <port> <moment>`. Prints its port, and kills itself during the first request: `before`
 * the effect, `after` it, or once it is `committed`.
 */
import { answerNode, createInbox } from 'billonce/inbox'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import pg from 'pg'
import { consume } from '../shop.ts'

const [connectionString = '', port = '', moment = ''] = process.argv.slice(2)
// The tests cause errors on purpose, so do not log them.
const inbox = createInbox({ pool: new pg.Pool({ connectionString }), onError: () => {} })

function dieAt(now: string): void {
  if (now === moment) process.kill(process.pid, 'SIGKILL')
}

async function answer(request: Request): Promise<Response> {
  const account = request.headers.get('x-account') ?? 'ada'
  const response = await inbox.once(request, { account }, async (asked) => {
    dieAt('before')
    const result = await consume(asked)
    dieAt('after')
    return result
  })
  dieAt('committed')
  return response
}

const server = createServer((incoming, outgoing) => void answerNode(incoming, outgoing, answer))
server.listen(Number(port), '127.0.0.1', () => console.log((server.address() as AddressInfo).port))
