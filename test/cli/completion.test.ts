/** Shell completion: the suggestions, and the scripts in each installed shell. */
import { spawnSync } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { expect, onTestFinished, test } from 'vitest'
import { billonce, createEnvironment, fromSource, temporaryFolder } from './cli.ts'

test.each([
  ['re', 'resume reconcile retry'],
  ['_', ''],
  ['webhooks r', 'rerun'],
  ['webhooks rerun --a', '--account'],
  ['list --w', '--wide --wait'],
  ['--journal list sh', 'show'],
  ['export -f ', 'csv json xlsx'],
  ['list --sort = n', 'newest'],
  ['list --state unknown,co', 'unknown,contradicted'],
  ['completion ', 'bash zsh fish'],
  ['--help', '--help'],
  ['--journal ', ''],
  ['backup ', ''],
])('completes "%s" with "%s"', async (line, offered) => {
  const { code, stdout } = await billonce(['__complete', '--', ...line.split(' ')])
  expect(code).toBe(0)
  expect(stdout.trim().replaceAll('\n', ' ')).toEqual(offered)
})

test('rejects an unknown shell and lists the supported ones', async () => {
  expect(await billonce(['completion', 'csh'])).toMatchObject({
    code: 2,
    stderr: expect.stringContaining('bash, zsh, fish'),
  })
})

test.for([
  [
    'bash',
    'eval "$(billonce completion bash)"; COMP_WORDS=(billonce export -f ""); COMP_CWORD=3; _billonce; echo "${COMPREPLY[@]}"',
  ],
  [
    'zsh',
    'compdef() { run=$1 }; compadd() { echo ${(P)2} }; eval "$(billonce completion zsh)"; words=(billonce export -f ""); CURRENT=4; $run',
  ],
  ['fish', 'billonce completion fish | source; echo (complete -C "billonce export -f ")'],
] as const)('the completion script works in %s', { tags: 'full' }, ([shell, script], { skip }) => {
  skip(spawnSync(shell, ['--version']).status !== 0, `${shell} is not installed`)
  const folder = temporaryFolder()
  onTestFinished(() => folder.remove())
  const command = [process.execPath, ...fromSource].map((part) => `'${part}'`).join(' ')
  writeFileSync(folder.file('billonce'), `#!/bin/sh\nexec ${command} "$@"\n`, { mode: 0o755 })
  const env = createEnvironment({ HOME: folder.path, PATH: `${folder.path}:${process.env['PATH']}` })
  const { stdout, stderr } = spawnSync(shell, ['-c', script], { env, encoding: 'utf8' })

  expect(stdout, stderr).toBe('csv json xlsx\n')
})
