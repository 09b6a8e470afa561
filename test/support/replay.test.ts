/** Tests the replay commands and `./dev hunt`. They run this file again, with `BILLONCE_TEST_SAMPLE` set. */
// @module-tag full
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, unlinkSync } from 'node:fs'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { fc } from './fast-check.ts'
import { nodeArguments } from './node-program.ts'
import { isWindows } from './platform.ts'
import { forEachSeed } from './replay.ts'
import { setUp, virtualTime } from './world.ts'

const FILE = 'test/support/replay.test.ts'
const SAMPLE = process.env['BILLONCE_TEST_SAMPLE']

/** A history that fails on its fourth run, and leaves a client running. */
function createHistory(): (value: number) => Promise<void> {
  let runs = 0
  return async (value) => {
    runs += 1
    if (vi.getTimerCount() > 0) process.stdout.write('\nleaked\n')
    process.stdout.write(`\n${runs === 4 ? 'failed' : 'played'} ${value} ${Math.random()} ${performance.now()}\n`)
    vi.setSystemTime(Date.now() + 5000)
    setUp().billing.start()
    await vi.advanceTimersByTimeAsync(1000)
    expect(runs).not.toBe(4)
  }
}

/** With `interruptsOnFailure`, presses Ctrl-C once a failure is printed. */
async function hunt(sample: string, args: readonly string[], interruptsOnFailure = false) {
  const child = spawn(process.execPath, [...nodeArguments, 'test/support/programs/hunt.ts', ...args], {
    env: { ...process.env, BILLONCE_TEST_SAMPLE: sample },
  })
  onTestFinished(() => void child.kill())
  let output = ''
  for (const stream of [child.stdout, child.stderr]) {
    stream.on('data', (chunk) => {
      output += String(chunk)
      if (interruptsOnFailure && !child.killed && output.includes('Replay: ')) child.kill('SIGINT')
    })
  }
  await once(child, 'close')
  return { code: child.exitCode, output }
}

/* oxlint-disable vitest/no-conditional-tests -- With `runIf`, every summary would count the samples as skipped. */
if (SAMPLE === 'hangs') {
  test('hangs', () => new Promise(() => {}))
} else if (SAMPLE === 'fails') {
  describe(`a name's "special" $characters (a|b) \`c\`!`, () => {
    virtualTime()
    test('property', () => fc.assert(fc.asyncProperty(fc.integer(), createHistory())))
    test('seed loop', () => forEachSeed(10, createHistory()))
  })
} else {
  describe.skipIf(isWindows)('hunt', () => {
    test(
      'exits with 1 after a failure, and prints commands that replay only the failed histories',
      { tags: 'long' },
      async () => {
        const { code, output } = await hunt('fails', ['--minutes', '2', FILE], true)
        const [path = ''] = /(?<=^Log: ).*/m.exec(output) ?? []
        const log = readFileSync(path, 'utf8')
        unlinkSync(path)
        expect(code).toBe(1)
        expect(log).not.toMatch(/^leaked/m)

        const env = { ...process.env, BILLONCE_TEST_SAMPLE: 'fails' }
        const replayed = output.match(/(?<=^Replay: ).*/gm)?.flatMap((command) => {
          const { status, stdout, stderr } = spawnSync('sh', ['-c', command], { env, encoding: 'utf8' })
          expect(status, stderr).toBe(0)
          return stdout.match(/(?<=^played ).*/gm)
        })
        expect(replayed).toHaveLength(2)
        expect(replayed).toEqual(log.match(/(?<=^failed ).*/gm))
      },
    )

    test('stops a run when the time is over, and exits with 0', async () => {
      const { code, output } = await hunt('hangs', ['--minutes', '0.03', FILE])
      expect(output).toContain(`Never finished: ${FILE}`)
      expect(code).toBe(0)
    })

    test.for([
      [[], '--minutes needs a number'],
      [['--minutes', 'ten'], '--minutes needs a number'],
      [['--hours', '1'], '--hours'],
      [['--minutes', '1', 'README.md'], 'README.md is not a file with seeded tests'],
    ] as const)('rejects the arguments %j', async ([args, message]) => {
      const { code, output } = await hunt('hangs', args)
      expect(output).toContain(message)
      expect(code).toBe(2)
    })
  })
}
