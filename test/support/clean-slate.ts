/**
 * Runs before each Node test file. The files share worker processes and modules, because loading and optimizing the
 * library again for each file would cost minutes. So whatever a file has left in the process is undone.
 *
 * Packages are loaded only once. A file that changes one permanently needs a process of its own. It gets one
 * through environment options that no other file has, as test/docs/checkout-pages.test.ts does.
 */
import { readFileSync } from 'node:fs'
import { getCallSites } from 'node:util'
import { afterAll, expect, vi } from 'vitest'
import { loggedWarnings } from '../../src/core/util/warn-once.ts'
import { wakeListeners } from '../../src/core/wake.ts'

// A file with the line `// @fresh-modules` gets its own copy of our modules. It needs one if it mocks or reloads a
// module, or tests what a module remembers from earlier files.
const source = readFileSync(expect.getState().testPath!, 'utf8')
const needsOwnModules = /^\/\/ @fresh-modules\b/m.test(source)
if (needsOwnModules) vi.resetModules()

const env = { ...process.env }
const cwd = process.cwd()
// Names with an underscore belong to vitest or to a package.
const listGlobals = (): string[] => Object.getOwnPropertyNames(globalThis).filter((name) => !name.startsWith('_'))
const globals = new Map(listGlobals().map((name) => [name, Object.getOwnPropertyDescriptor(globalThis, name)!]))
const timers = new Set<NodeJS.Timeout>()

/** Whether a script is part of the library: a source, a copy from `loadPackage()`, or p-retry, which times its retries. */
function isLibrary(path: string): boolean {
  if (path.includes('/node_modules/')) return path.includes('/node_modules/p-retry/')
  return path.includes('/src/') || path.includes('/.cache/bundle-')
}

/** Remembers the library's real timers. A client that was never closed would otherwise go on working in later files. */
const track = <Start extends typeof setTimeout | typeof setInterval>(start: Start): Start =>
  new Proxy(start, {
    apply(target, self, args) {
      const timer = Reflect.apply(target, self, args) as NodeJS.Timeout
      const caller = getCallSites(2)[1]?.scriptName.replaceAll('\\', '/') ?? ''
      if (isLibrary(caller)) timers.add(timer)
      return timer
    },
  })
/** Each call sets and clears timers. Keeping those would look like a leak to the tests that measure memory. */
const clearAndForget = new Proxy(clearTimeout, {
  apply(clear, _self, [timer]: [NodeJS.Timeout]) {
    timers.delete(timer)
    clear(timer)
  },
})
Object.assign(globalThis, {
  setTimeout: track(setTimeout),
  setInterval: track(setInterval),
  clearTimeout: clearAndForget,
})

afterAll(() => {
  if (needsOwnModules) vi.resetModules()
  vi.useRealTimers()
  vi.restoreAllMocks()
  vi.unstubAllGlobals()
  vi.unstubAllEnvs()
  for (const name of listGlobals()) if (!globals.has(name)) Reflect.deleteProperty(globalThis, name)
  for (const [name, descriptor] of globals) Reflect.defineProperty(globalThis, name, descriptor)
  // If a file has played a page, the process would keep a page's ID as the owner of its leases.
  Reflect.deleteProperty(globalThis, Symbol.for('billonce.owner'))
  for (const timer of timers) clearTimeout(timer)
  wakeListeners.clear()
  loggedWarnings.clear()
  for (const name of Object.keys(process.env)) if (!(name in env)) delete process.env[name]
  Object.assign(process.env, env)
  process.chdir(cwd)
})
