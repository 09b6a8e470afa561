/** A real Redis for tests tagged `long`. `./dev test --long` makes sure that `redis-server` is on the PATH. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { findFreePort } from './free-port.ts'
import { KEEPER } from './postgres.ts'

/** Starts a server that keeps nothing on disk. */
export async function startRedis(): Promise<{ readonly url: string; stop(): Promise<void> }> {
  const port = await findFreePort()
  const command = ['redis-server', '--bind', '127.0.0.1', '--port', String(port), '--save', '']
  const server = spawn('sh', ['-c', KEEPER, 'keeper', 'TERM', ...command], { stdio: ['pipe', 'pipe', 'inherit'] })
  const exited = once(server, 'exit')

  let log = ''
  await new Promise<void>((resolve, reject) => {
    server.stdout.on('data', (chunk) => {
      log += String(chunk)
      if (log.includes('Ready to accept connections')) resolve()
    })
    server.on('exit', () => reject(new Error(`redis-server did not start.\n${log}`)))
  })

  return {
    url: `redis://127.0.0.1:${port}`,
    async stop() {
      server.stdin.end()
      await exited
    },
  }
}
