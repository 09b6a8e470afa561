/** The release workflow: what its jobs may do, and its Pack step on a small package. */
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { temporaryFolder } from '../cli/cli.ts'
import { repositoryRoot } from '../support/bundle.ts'

const workflow = readFileSync(join(repositoryRoot, '.github/workflows/release.yml'), 'utf8')
const jobs = workflow
  .slice(workflow.indexOf('\njobs:'))
  .split(/^ {2}(?=\w+:$)/m)
  .slice(1)

test('each job needs the one before', () => {
  expect(jobs.map((job) => [/^\w+/.exec(job)?.[0], /needs: (\w+)/.exec(job)?.[1]])).toEqual([
    ['test', undefined],
    ['build', 'test'],
    ['publish', 'build'],
    ['attach', 'publish'],
  ])
})

test('the only job that may publish runs no code of the repository or its packages', () => {
  const publishing = jobs.find((job) => job.includes('id-token: write'))

  expect(workflow.match(/id-token/g)).toHaveLength(1)
  expect(publishing?.match(/(?<=uses: )[^@]+|(?<=run: )\S+ \S+/g)).toEqual([
    'actions/setup-node',
    'actions/download-artifact',
    'npm publish',
  ])
})

test('no job keeps git credentials or a cache', () => {
  for (const job of jobs) {
    expect(job.includes('persist-credentials: false'), job).toBe(job.includes('actions/checkout'))
    expect(job.includes('package-manager-cache: false'), job).toBe(job.includes('actions/setup-node'))
  }
})

test('the package of a release names its repository, home page and bug tracker', () => {
  const [, step] = /name: Pack\n +run: \|\n((?: {10}.*\n)+)/.exec(workflow) ?? []
  const folder = temporaryFolder()
  onTestFinished(() => folder.remove())
  writeFileSync(folder.file('package.json'), '{"name":"billonce","version":"1.0.0"}')
  const env = {
    PATH: process.env['PATH'],
    HOME: folder.path,
    npm_config_update_notifier: 'false',
    GITHUB_SERVER_URL: 'https://git.example',
    GITHUB_REPOSITORY: 'a/b',
  }
  const script = `{ ${step} } >&2; tar -xOf billonce-*.tgz package/package.json`
  const packed = execFileSync('bash', ['-ec', script], { cwd: folder.path, env, encoding: 'utf8', stdio: 'pipe' })

  expect(JSON.parse(packed)).toMatchObject({
    repository: { url: 'git+https://git.example/a/b.git' },
    homepage: 'https://git.example/a/b#readme',
    bugs: { url: 'https://git.example/a/b/issues' },
  })
})
