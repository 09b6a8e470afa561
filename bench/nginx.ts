/** Runs nginx on loopback, as a proxy with a limit. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, mkdtempSync, writeFileSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { createServer } from 'node:net'
import type { AddressInfo, Server } from 'node:net'
import { tmpdir } from 'node:os'
import { delimiter, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'

export function findNginx(): string | undefined {
  const folders = [...(process.env['PATH'] ?? '').split(delimiter), '/usr/sbin']
  return folders.map((folder) => join(folder, 'nginx')).find((path) => existsSync(path))
}

/** @returns the port */
export async function listenOnLoopback(server: Server): Promise<number> {
  await once(server.listen(0, '127.0.0.1'), 'listening')
  return (server.address() as AddressInfo).port
}

/** @param directives for nginx's `http` block */
export async function withNginx<T>(
  directives: string,
  upstreamPort: number,
  work: (url: string) => Promise<T>,
): Promise<T> {
  const binary = findNginx()
  assert.ok(binary, 'nginx is not installed (Debian: nginx).')
  const placeholder = createServer()
  const port = await listenOnLoopback(placeholder)
  await once(placeholder.close(), 'close')
  const folder = mkdtempSync(join(tmpdir(), 'billonce-nginx-'))
  // The default paths need root.
  const tempPaths = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((name) => `${name}_temp_path ${name};`)
  const config = `
    daemon off;
    master_process off;
    pid nginx.pid;
    error_log stderr crit;
    events {}
    http {
      access_log off;
      ${tempPaths.join(' ')}
      ${directives}
      server {
        listen 127.0.0.1:${port};
        location / { proxy_pass http://127.0.0.1:${upstreamPort}; }
      }
    }`
  writeFileSync(join(folder, 'nginx.conf'), config)
  const nginx = spawn(binary, ['-p', folder, '-c', 'nginx.conf'], { stdio: 'inherit' })
  const exited = once(nginx, 'exit')
  try {
    // nginx writes this file once it listens.
    while (!existsSync(join(folder, 'nginx.pid'))) {
      assert.equal(nginx.exitCode, null, 'nginx did not start.')
      await sleep(20)
    }
    return await work(`http://127.0.0.1:${port}`)
  } finally {
    nginx.kill()
    await exited
    await rm(folder, { recursive: true })
  }
}
