/** The person on call, who knows only what the command line prints. */
import { expect } from 'vitest'
import { billonce, jsonLines, listPrintedCommands, toArguments } from '../cli.ts'
import { travel } from './row.ts'
import type { App } from './row.ts'

interface PrintedChoice {
  readonly text: string
  readonly command: string | undefined
}

const ALERTS = ['alerts', '--older-than', '0s']
const toOneLine = (text: string): string => text.replaceAll(/\s+/g, ' ').trim()

export class OnCall {
  readonly #app: App

  constructor(app: App) {
    this.#app = app
  }

  async listAlerts() {
    return jsonLines(await this.#read(...ALERTS, '--json'))
  }

  /** Reads the step of the only alert, and checks that `show` prints the same. */
  async readStep(reason: string) {
    travel(3000)
    const alerts = await this.listAlerts()
    expect(alerts).toMatchObject([{ reason }])

    const step = (await this.#read(...ALERTS)).split(`\n${reason} (1): `)[1] ?? expect.fail('There is no step.')
    const key = alerts[0]?.['key']
    if (typeof key === 'string') expect(toOneLine(await this.#read('show', key))).toContain(toOneLine(step))

    function findChoice(pattern: RegExp): PrintedChoice {
      const [paragraph = '', ...others] = step.split('\n\n').filter((one) => pattern.test(toOneLine(one)))
      if (!paragraph || others.length > 0) expect.fail(`Exactly one choice has to match ${pattern}:\n${step}`)
      return { text: toOneLine(paragraph), command: listPrintedCommands(paragraph)[0] }
    }
    return { text: toOneLine(step), commands: listPrintedCommands(step), findChoice }
  }

  /** What a wrong command would change. */
  async listDecisions() {
    const entries = jsonLines(await this.#read('list', '--json'))
    const shown = await Promise.all(entries.map(({ key }) => this.#read('show', String(key), '--json')))
    return {
      entries: shown.flatMap(jsonLines).map(({ state, evidence, acknowledged }) => ({ state, evidence, acknowledged })),
      alerts: (await this.listAlerts()).map(({ reason }) => reason),
      money: await this.#app.count(),
    }
  }

  async paste(command: string) {
    const args = toArguments(command)
    if (args.includes('--force')) args.push('--base-url', this.#app.stripeUrl ?? expect.fail(command))
    return await billonce(args, { env: { STRIPE_SECRET_KEY: 'sk_test_1' } })
  }

  async fillInAndRun({ text, command = '' }: PrintedChoice, code: number): Promise<void> {
    const key = /Replace "<key>" with (\S+)/.exec(text)?.[1]
    const values: Record<string, string | undefined> = { you: 'Ada', reason: 'checked', key, ...this.#app.values?.() }
    const filled = command.replaceAll(/<(\w+)>/g, (_, name: string) => values[name] ?? expect.fail(`No <${name}>.`))

    const result = await this.paste(filled)
    expect(result.code, `${filled}\n${result.stdout}${result.stderr}`).toBe(code)
  }

  async #read(...args: string[]): Promise<string> {
    return (await billonce([...args, ...this.#app.flags], { env: { COLUMNS: '80' } })).stdout
  }
}
