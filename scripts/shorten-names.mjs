// Shortens the names of internal properties in dist/core, which a user's minifier cannot do safely. This
// keeps the source readable and the browser bundle small. Run it as the last step of the build.
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { transform } from 'esbuild'

const FOLDER = join('dist', 'core')
// Never list a name that is stored, public, or read through a string.
const NAMES = `
  abortRequests attemptsMade baseMs begunWith byBackground byCall calledAtMs canRetry connectivity countWaiting
  createPass endBackoffs endsAtMs expiryMs exponent failedAtMs firstFailedAtMs forgetCount freesKey getWaitMs hasAny
  hasCall hasChosenNames hasFixedCredentials hasForeground hasMetPortal hasNew hasSendDeadline heardReceiver interrupt
  interruptWait isBlocked isClaimVoid isHeld isOnRecord isPage isWanted joined lacksCredentials lastPage leaseMs
  leftAlone letGo listUrgent lookedUp markNotSent maxConcurrency mayBeFree mayBeOfTwo maySendTwice nextDueAtMs
  nextUrgentAtMs notifyChanged observe opened others ownsStore pauseMs ping policy probed quietAtMs recordAttempt
  recordFailure recordSuccess reportScan responses resuming retryAtMs riskedAtMs serialLeft sinceMonotonicMs spentMs
  statusesOf steadySinceMs strikes succeededAtMs sumCounts summarize throttle timing touches triedAtMs unknownKinds
  until urgentAtMs waitForLastStep warnAboutSharedNames weight`
  .trim()
  .split(/\s+/)
const mangleProps = new RegExp(`^(${NAMES.join('|')})$`)
const anyName = new RegExp(`\\b(${NAMES.join('|')})\\b`)

let mangleCache = {}
for (const name of readdirSync('dist', { recursive: true, encoding: 'utf8' }).sort()) {
  const file = join('dist', name)
  const source = file.endsWith('.js') ? readFileSync(file, 'utf8') : ''
  if (!anyName.test(source)) continue
  if (file.startsWith(FOLDER)) {
    const result = await transform(source, { mangleProps, mangleCache })
    mangleCache = result.mangleCache
    writeFileSync(file, result.code)
  } else {
    const [used] = Object.keys((await transform(source, { mangleProps, mangleCache: {} })).mangleCache)
    if (used) throw new Error(`${file} uses the property ${used}. Remove it from scripts/shorten-names.mjs.`)
  }
}
