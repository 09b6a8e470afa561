/** The service worker. It serves the app's files offline, and sends open visits while the app is closed. */
import { resumeOnSync } from 'billonce/service-worker'
import { getSignedInAccount } from './auth.ts'
import { createBilling } from './billing.ts'

/** Injected by the build: the app's files, relative to this script, and their hash. */
declare const SHELL: { readonly version: string; readonly files: readonly string[] }

/** TypeScript's DOM types have no service worker events. */
interface WaitEvent extends Event {
  waitUntil(work: Promise<unknown>): void
}
interface FetchEvent extends WaitEvent {
  readonly request: Request
  respondWith(response: Promise<Response>): void
}
const worker = self as unknown as { readonly clients: { claim(): Promise<void> } }

const PREFIX = 'rounds-shell-'
const CACHE = PREFIX + SHELL.version
const folder = new URL('./', location.href)
const shell = new Set(SHELL.files.map((file) => new URL(file, folder).href))

// A new version waits until the app is closed (no skipWaiting): a page never mixes files of two versions.
addEventListener('install', (event) => {
  ;(event as WaitEvent).waitUntil(
    caches.open(CACHE).then((cache) => cache.addAll([...shell].map((file) => new Request(file, { cache: 'reload' })))),
  )
})

addEventListener('activate', (event) => {
  ;(event as WaitEvent).waitUntil(
    (async () => {
      const old = (await caches.keys()).filter((name) => name.startsWith(PREFIX) && name !== CACHE)
      await Promise.all(old.map((name) => caches.delete(name)))
      // Also control the page that installed this worker.
      await worker.clients.claim()
    })(),
  )
})

addEventListener('fetch', (event) => {
  const fetched = event as FetchEvent
  const { request } = fetched
  const url = new URL(request.url)
  url.search = ''
  url.hash = ''
  // All other requests go to the network. A cache must never respond for the billing API.
  if (request.method !== 'GET' || !shell.has(url.href)) return
  fetched.respondWith(fromCache(url.href, request))
})

async function fromCache(file: string, request: Request): Promise<Response> {
  const cache = await caches.open(CACHE)
  return (await cache.match(file)) ?? fetch(request)
}

resumeOnSync(async () => {
  const account = await getSignedInAccount()
  return account && createBilling(account.scope)
})
