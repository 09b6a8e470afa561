/**
 * `billonce/testing/setup`: gives each test file a default journal of its own, so that no test finds the charges of
 * another file or of an earlier run. Load it before the code that creates your client. It exports nothing.
 *
 * In Node, it points `BILLONCE_JOURNAL` at a new file. In a browser, it deletes the default database.
 *
 * It also registers `toHaveOneEffect` and `toHaveNoEffect`: in vitest, and in Jest if it is listed in
 * `setupFilesAfterEnv`. `EffectMatchers` of `billonce/testing` has their types.
 *
 * @module
 */
import { matchers } from './matchers.ts'

type FileSystem = typeof import('node:fs')

// Node's modules are looked up at run time instead of imported, because browsers load this module too.
const node = 'process' in globalThis ? globalThis.process : undefined
const fs = node?.getBuiltinModule?.('node:fs')
const os = node?.getBuiltinModule?.('node:os')

if (node && fs && os) useNewJournalFile(node, fs, os.tmpdir())
else if ('indexedDB' in globalThis) eraseBrowserJournal()

// Find `expect` on `globalThis` instead of importing a test runner, which may not be installed. Without `globals:
// true`, vitest stores `expect` under the symbol that @vitest/expect exports as GLOBAL_EXPECT.
const globals = globalThis as unknown as Record<PropertyKey, { extend?(added: typeof matchers): void } | undefined>
const expect = globals[Symbol.for('expect-global')] ?? globals['expect']
expect?.extend?.(matchers)

function eraseBrowserJournal(): void {
  // There is no need to await the deletion: IndexedDB delays the next `open` until it has finished. Journals that are
  // still open close their connections, so they do not block it.
  indexedDB.deleteDatabase('billonce:journal')

  // An earlier test page may have unloaded during a call. A worker has no `localStorage`.
  for (const name of Object.keys(globalThis.localStorage ?? {}))
    if (name.startsWith('billonce:unstored:"billonce:journal"')) localStorage.removeItem(name)
}

function useNewJournalFile(process: NodeJS.Process, files: FileSystem, parent: string): void {
  // ephemeral-disk.ts recognizes the folder by its name, so that tests on a host such as Heroku log no warning.
  const prefix = `billonce-test-${getPidNamespace(files)}-`
  // Delete the journal folders of processes that have ended. A process cannot reliably delete its own, because vitest
  // and Jest kill their workers or skip `exit` handlers.
  for (const name of files.readdirSync(parent)) {
    if (name.startsWith(prefix) && hasEnded(process, Number.parseInt(name.slice(prefix.length)))) {
      tryToRemove(files, `${parent}/${name}`)
    }
  }
  const folder = files.mkdtempSync(`${parent}/${prefix}${process.pid}-`)
  process.env['BILLONCE_JOURNAL'] = `${folder}/journal.sqlite`
  process.on('exit', () => tryToRemove(files, folder))
}

/** Identifies the PID namespace, because two containers may share the temp folder and have the same PIDs. */
function getPidNamespace(files: FileSystem): string {
  try {
    return files.readlinkSync('/proc/self/ns/pid').replaceAll(/\D/g, '')
  } catch {
    // Not on Linux.
    return '0'
  }
}

function hasEnded(process: NodeJS.Process, pid: number): boolean {
  try {
    process.kill(pid, 0)
    return false
  } catch (error) {
    return (error as { code?: unknown }).code === 'ESRCH'
  }
}

function tryToRemove(files: FileSystem, folder: string): void {
  try {
    files.rmSync(folder, { recursive: true })
  } catch {
    // Ignore the error: another process is removing the folder too, or has a file open. The next test file retries.
  }
}
