/** Runs a Worker in real workerd, with a D1 database and a Durable Object. Nothing leaves the machine. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { build } from 'esbuild'
import { convertV4MiniflareOptions, Miniflare } from 'miniflare'
import { repositoryRoot } from './bundle.ts'
import { removeTree } from './files.ts'

export interface WorkerOptions {
  /** Receives every `fetch` of the Worker. */
  readonly outbound?: typeof fetch
  /** Variables for `env`. */
  readonly vars?: Record<string, string>
  /** An exported class, bound as `env.OBJECTS`. */
  readonly durableObject?: string
}

export interface Worker {
  fetch(path: string, init?: { method?: string; headers?: Record<string, string>; body?: string }): Promise<Response>
  /** Runs the `scheduled` handler, as a cron trigger does. */
  runCron(): Promise<void>
  /** Kills workerd, and starts it again on the same storage. */
  restart(): Promise<void>
  dispose(): Promise<void>
}

/** Bundles a module with the export conditions that Wrangler uses. */
export async function bundleWorker(source: string): Promise<string> {
  const { outputFiles } = await build({
    stdin: { contents: source, resolveDir: repositoryRoot, loader: 'ts' },
    bundle: true,
    format: 'esm',
    target: 'es2024',
    conditions: ['billonce-source', 'workerd', 'worker', 'browser'],
    external: ['cloudflare:workers'],
    write: false,
    logLevel: 'error',
  })
  return outputFiles[0]?.text ?? ''
}

export async function startWorker(script: string, { outbound, vars, durableObject }: WorkerOptions): Promise<Worker> {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-workerd-'))
  const start = async (): Promise<Miniflare> => {
    const started = new Miniflare(
      convertV4MiniflareOptions({
        script,
        modules: true,
        compatibilityDate: '2025-09-01',
        cf: false,
        resourcePersistencePath: folder,
        unsafeTriggerHandlers: true,
        bindings: vars ?? {},
        d1Databases: ['DB'],
        durableObjects: durableObject ? { OBJECTS: { className: durableObject, useSQLite: true } } : {},
        async outboundService(request) {
          const { url, method } = request
          const body = (await request.text()) || null
          const response = await outbound?.(url, { method, headers: [...request.headers], body })
          return response ?? new Response(null, { status: 502 })
        },
      }),
    )
    await started.ready
    return started
  }
  let miniflare = await start()
  const send: Worker['fetch'] = async (path, init) =>
    (await miniflare.dispatchFetch(`http://localhost${path}`, init)) as unknown as Response
  return {
    fetch: send,
    async runCron() {
      const response = await send('/cdn-cgi/local/scheduled')
      const result = await response.text()
      if (!response.ok) throw new Error(`The cron failed: ${result}`)
    },
    async restart() {
      await miniflare.dispose()
      miniflare = await start()
    },
    async dispose() {
      await miniflare.dispose()
      removeTree(folder)
    },
  }
}
