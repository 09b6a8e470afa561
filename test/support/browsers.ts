/**
 * Locates the real browsers on this machine, and builds the commands that open a page with a separate profile.
 * `dev` installs missing ones. It runs `node test/support/browsers.ts missing`, so that the detection logic
 * lives in one place.
 */
import { spawnSync } from 'node:child_process'
import { existsSync, globSync, realpathSync } from 'node:fs'
import { createRequire } from 'node:module'
import { delimiter, join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { isFull, isLong } from './length.ts'

export type Engine = 'chromium' | 'firefox' | 'webkit'
export const allEngines: readonly Engine[] = ['chromium', 'firefox', 'webkit']

export interface Browser {
  path: string
  /** `playwright`: a build that Playwright downloaded and can drive; `system`: anything else. */
  from: 'system' | 'playwright'
}

const DISABLED_FEATURES = [
  // Even without a window, each of these starts a renderer. Together they double the cost of a launch.
  'WebUIOmniboxPopup',
  'WebUIOmniboxAimPopup',
  'SpareRendererForSitePerProcess',
  // Our list replaces Playwright's, so it repeats those that clicks and closing depend on, or that cause traffic.
  'PaintHolding',
  'DestroyProfileOnBrowserClose',
  'MediaRouter',
  'NetworkTimeServiceQuerying',
  'OptimizationHints',
  'PreconnectToSearch',
]

/** Flags for every Chromium launch: no background traffic, and no sandbox, which root in a container cannot use. */
export const chromiumArgs: readonly string[] = [
  '--no-sandbox',
  '--disable-gpu',
  '--disable-quic',
  '--no-first-run',
  '--no-default-browser-check',
  '--disable-background-networking',
  '--disable-component-update',
  '--disable-sync',
  '--disable-extensions',
  `--disable-features=${DISABLED_FEATURES.join(',')}`,
  // Otherwise, after every crash, Chromium asks for the system keyring, which does not exist here.
  '--password-store=basic',
  // A container's /dev/shm is often 64 MB, too small for Chromium, which then dies in mid-test.
  '--disable-dev-shm-usage',
]

const override: Record<Engine, string> = {
  chromium: 'CHROMIUM_PATH',
  firefox: 'FIREFOX_PATH',
  webkit: 'WEBKIT_PATH',
}

/** Names are looked up in PATH; `*` in a path matches one folder. The first match wins. */
const candidates: Record<Engine, readonly string[]> = {
  chromium: [
    'chromium',
    'chromium-browser',
    'google-chrome-stable',
    'google-chrome',
    '/Applications/Chromium.app/Contents/MacOS/Chromium',
    '/Applications/Google Chrome.app/Contents/MacOS/Google Chrome',
  ],
  firefox: ['firefox-esr', 'firefox', '/Applications/Firefox.app/Contents/MacOS/firefox'],
  webkit: [
    '/usr/lib/*/webkit2gtk-4.1/MiniBrowser',
    '/usr/lib/*/webkit2gtk-4.0/MiniBrowser',
    '/usr/lib/*/webkitgtk-6.0/MiniBrowser',
    '/usr/libexec/webkit2gtk-4.1/MiniBrowser',
    '/usr/libexec/webkitgtk-6.0/MiniBrowser',
    '/usr/lib/webkit2gtk-4.1/MiniBrowser',
    '/usr/lib64/webkit2gtk-4.1/MiniBrowser',
  ],
}

/** Returns the browser to use for this engine, or `undefined` if none is installed. */
export function findBrowser(engine: Engine): Browser | undefined {
  const chosen = process.env[override[engine]]
  if (chosen) {
    // A wrong explicit path is an error, not a reason to fall back to another browser.
    if (!existsSync(chosen)) throw new Error(`${override[engine]} names ${chosen}, which is not there`)
    return { path: chosen, from: 'system' }
  }
  for (const candidate of candidates[engine]) {
    const path = candidate.startsWith('/') ? globSync(candidate)[0] : inPath(candidate)
    if (path !== undefined && !isSnap(path)) return { path, from: 'system' }
  }
  try {
    const playwright = createRequire(import.meta.url)('playwright') as Record<Engine, { executablePath(): string }>
    const path = playwright[engine].executablePath()
    return existsSync(path) && (engine !== 'chromium' || canStart(path)) ? { path, from: 'playwright' } : undefined
  } catch {
    // Playwright is not installed or does not support this platform.
    return undefined
  }
}

/** Why the tests of this engine cannot run on this machine, or `undefined` if they can. */
export function explainUnavailable(engine: Engine): string | undefined {
  if (findBrowser(engine) === undefined) {
    return `it is not installed. Run \`npx playwright install --with-deps ${engine}\`, or set ${override[engine]}.`
  }
  const needsDisplay = engine === 'webkit' && process.platform === 'linux' && !process.env['DISPLAY']
  return needsDisplay ? 'it needs a display. Run the command under `xvfb-run -a`.' : undefined
}

/** For behaviour that differs between engines. `./dev test --full` fails beforehand unless all of them can run. */
export const engines: readonly Engine[] = isFull
  ? allEngines.filter((engine) => explainUnavailable(engine) === undefined)
  : ['chromium']
/** For behaviour that is the same in every engine: only the long run tests more than Chromium. */
export const enginesOfRun: readonly Engine[] = isLong ? engines : ['chromium']

/** Lists what must be installed for the browser tests of this run; `xvfb` is the display for WebKit. */
export function missingParts(): string[] {
  const missing: string[] = (isFull ? allEngines : engines).filter((engine) => findBrowser(engine) === undefined)
  const needsDisplay = isFull && process.platform === 'linux' && !process.env['DISPLAY']
  // Debian's xvfb only suggests xauth, without which xvfb-run starts nothing.
  if (needsDisplay && (inPath('xvfb-run') === undefined || inPath('xauth') === undefined)) missing.push('xvfb')
  return missing
}

/**
 * The command line that opens `url` in a browser whose whole state lives in `profile`. Unverified: Playwright's own
 * builds of Firefox and WebKit, started in this plain way.
 */
export function commandFor(
  engine: Engine,
  profile: string,
  url: string,
): { command: string; args: string[]; env: Record<string, string> } {
  const browser = findBrowser(engine)
  if (browser === undefined) {
    throw new Error(`No ${engine} found. \`./dev test\` installs it, or name one in ${override[engine]}.`)
  }
  switch (engine) {
    case 'chromium':
      return {
        command: browser.path,
        args: ['--headless', ...chromiumArgs, `--user-data-dir=${profile}`, url],
        env: {},
      }
    case 'firefox':
      return {
        command: browser.path,
        args: ['--headless', '--no-remote', '--profile', profile, url],
        env: { HOME: profile, MOZ_CRASHREPORTER_DISABLE: '1' },
      }
    case 'webkit':
      // No --automation: WebKit would discard the profile on exit, and a restart would find no data.
      return {
        command: browser.path,
        args: [url],
        env: {
          HOME: profile,
          XDG_DATA_HOME: join(profile, 'data'),
          XDG_CACHE_HOME: join(profile, 'cache'),
          XDG_CONFIG_HOME: join(profile, 'config'),
          XDG_RUNTIME_DIR: profile,
          GDK_BACKEND: 'x11',
          NO_AT_BRIDGE: '1',
        },
      }
  }
}

/** Any user can download Playwright's Chromium, but on Linux only root can install the libraries that it needs. */
function canStart(path: string): boolean {
  return process.platform !== 'linux' || spawnSync(path, ['--version'], { stdio: 'ignore' }).status === 0
}

function inPath(name: string): string | undefined {
  return (process.env['PATH'] ?? '')
    .split(delimiter)
    .filter((folder) => folder !== '')
    .map((folder) => join(folder, name))
    .find((path) => existsSync(path))
}

/** Ubuntu's `chromium-browser` and `firefox`: a snap sees no profile under /tmp, so the page would never open. */
function isSnap(path: string): boolean {
  return path.startsWith('/snap/') || realpathSync(path).endsWith('/snap')
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  if (process.argv[2] === 'missing') {
    console.log(missingParts().join(' '))
  } else {
    for (const engine of allEngines) console.log(`${engine}: ${findBrowser(engine)?.path ?? 'none'}`)
  }
}
