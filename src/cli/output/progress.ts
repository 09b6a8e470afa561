/** Shows progress on stderr: a bar on a terminal, a line every few seconds elsewhere, and nothing with `--json`. */
import { SingleBar } from 'cli-progress'

export interface Progress {
  update(done: number, total: number): void
  stop(): void
}

const LINE_INTERVAL_MS = 3000
/** Work that finishes within this time shows no bar. */
const BAR_DELAY_MS = 400

export function startProgress(label: string, isQuiet: boolean): Progress {
  if (isQuiet) return { update: () => {}, stop: () => {} }
  return process.stderr.isTTY ? startProgressBar(label) : startProgressLines(label)
}

function startProgressBar(label: string): Progress {
  const startedAtMs = Date.now()
  let bar: SingleBar | undefined

  return {
    update(done, total) {
      if (!bar) {
        if (Date.now() - startedAtMs < BAR_DELAY_MS) return
        bar = new SingleBar({
          format: `${label} {bar} {value}/{total}  {duration_formatted}`,
          stream: process.stderr,
          barsize: 24,
          barCompleteChar: '█',
          barIncompleteChar: '░',
          // Keep the cursor visible, because it would stay hidden if the process were killed.
          hideCursor: false,
          linewrap: true,
          clearOnComplete: true,
          gracefulExit: false,
          fps: 10,
        })
        bar.start(Math.max(total, done), done)
      }

      bar.setTotal(Math.max(total, done))
      bar.update(done)
    },
    stop() {
      bar?.stop()
    },
  }
}

function startProgressLines(label: string): Progress {
  let lastAtMs = Date.now()
  return {
    update(done, total) {
      const nowMs = Date.now()
      if (nowMs - lastAtMs < LINE_INTERVAL_MS) return
      lastAtMs = nowMs
      process.stderr.write(`${label} ${done}/${Math.max(total, done)}\n`)
    },
    stop() {},
  }
}
