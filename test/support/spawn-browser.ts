/**
 * A browser process that never outlives the tests. It runs without a driver, in its own process group. A small watcher
 * process kills the group and removes the profile as soon as this process exits, for whatever reason.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, mkdtempSync, openSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import type { Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { commandFor, type Engine } from './browsers.ts'

/**
 * The watcher's stdin closes when we close it, exit or are killed, so it needs no signal. Each line names the current
 * process group; an empty line means that there is none (the ID may be reused by another process later).
 */
const watcherScript = `
trap '' INT TERM HUP
group=
while read -r line; do group=$line; done
[ -z "$group" ] || kill -s KILL -- "-$group"
tries=0
while [ -e "$1" ] && [ "$tries" -lt 50 ]; do
  rm -rf -- "$1" || sleep 0.1
  tries=$((tries + 1))
done
`

// After a kill, Firefox would restore the previous tabs next to ours, and after several kills offer safe mode. Tests open
// tabs without a click. The other preferences turn off processes and traffic that only slow the start.
const firefoxPreferences = `
user_pref('browser.sessionstore.resume_from_crash', false);
user_pref('toolkit.startup.max_resumed_crashes', -1);
user_pref('dom.disable_open_during_load', false);
user_pref('browser.shell.checkDefaultBrowser', false);
user_pref('browser.aboutwelcome.enabled', false);
user_pref('datareporting.policy.dataSubmissionEnabled', false);
user_pref('app.update.auto', false);
user_pref('browser.newtabpage.enabled', false);
user_pref('browser.newtab.preload', false);
user_pref('browser.startup.homepage_override.mstone', 'ignore');
user_pref('dom.ipc.processPrelaunch.enabled', false);
user_pref('app.normandy.enabled', false);
user_pref('toolkit.telemetry.enabled', false);
user_pref('datareporting.healthreport.uploadEnabled', false);
user_pref('network.captive-portal-service.enabled', false);
user_pref('network.connectivity-service.enabled', false);
user_pref('extensions.webextensions.remote', false);
`

export class SpawnedBrowser {
  readonly engine: Engine
  /** The browser's profile folder. It survives {@link kill} and is removed by {@link close}. */
  readonly profile: string
  readonly #watcher: ChildProcess
  #child: ChildProcess | undefined

  readonly #moreArgs: readonly string[]

  constructor(engine: Engine, moreArgs: readonly string[] = []) {
    this.engine = engine
    this.#moreArgs = moreArgs
    this.profile = mkdtempSync(join(tmpdir(), `billonce-${engine}-`))
    if (engine === 'firefox') writeFileSync(join(this.profile, 'user.js'), firefoxPreferences)
    this.#watcher = spawn('sh', ['-c', watcherScript, 'sh', this.profile], {
      detached: true,
      stdio: ['pipe', 'ignore', 'ignore'],
    })
    // Neither may keep a test process alive that forgot to close, nor end it with an EPIPE.
    this.#watcher.unref()
    const input = this.#watcher.stdin as Socket
    input.unref()
    input.on('error', () => {})
  }

  /** Opens the page. Resolves once the process runs; the page may not have loaded yet. */
  async open(url: string): Promise<void> {
    if (this.#child !== undefined) throw new Error(`${this.engine} already runs`)
    const { command, args, env } = commandFor(this.engine, this.profile, url)
    const log = openSync(this.#logPath, 'a')
    try {
      const child = spawn(command, [...this.#moreArgs, ...args], {
        detached: true,
        stdio: ['ignore', 'ignore', log],
        env: { ...process.env, ...env },
      })
      child.unref()
      await once(child, 'spawn')
      this.#child = child
      this.#watcher.stdin?.write(`${child.pid}\n`)
    } finally {
      closeSync(log)
    }
  }

  /** SIGKILL to the whole group, as a crash or the system's out-of-memory killer would; resolves when all are gone. */
  async kill(): Promise<void> {
    const child = this.#child
    this.#child = undefined
    if (child?.pid === undefined) return
    const ended = child.exitCode !== null || child.signalCode !== null
    child.ref()
    const exit = ended ? undefined : once(child, 'exit')
    try {
      process.kill(-child.pid, 'SIGKILL')
    } catch {
      // ESRCH: the group has already exited.
    }
    await exit
    // The profile may be reopened only when no process writes to it any more.
    for (let waits = 0; waits < 200 && groupLives(child.pid); waits += 1) await sleep(10)
    this.#watcher.stdin?.write('\n')
  }

  /** Ends the browser and removes its profile. */
  async close(): Promise<void> {
    await this.kill()
    if (this.#watcher.exitCode !== null || this.#watcher.signalCode !== null) return
    this.#watcher.ref()
    const exit = once(this.#watcher, 'exit')
    this.#watcher.stdin?.end()
    await exit
  }

  /** The output of a failed start, for the error message of the waiting test. */
  get lastWords(): string {
    try {
      return readFileSync(this.#logPath, 'utf8').slice(-2000)
    } catch {
      return ''
    }
  }

  get #logPath(): string {
    return join(this.profile, 'stderr.log')
  }
}

function groupLives(group: number): boolean {
  try {
    process.kill(-group, 0)
  } catch {
    return false
  }
  if (process.platform !== 'linux') return true
  // In a container without an init process, zombies are not reaped: they keep their PID, but write nothing.
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .some((pid) => {
      try {
        const stat = readFileSync(`/proc/${pid}/stat`, 'utf8')
        // The format is `pid (name) state parent group`; the name may contain spaces and parentheses.
        const [state, , itsGroup] = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
        return itsGroup === String(group) && state !== 'Z' && state !== 'X'
      } catch {
        return false
      }
    })
}
