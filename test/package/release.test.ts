/** Runs the Pack step of the release workflow on a small package. */
import { execFileSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, onTestFinished, test } from 'vitest'
import { temporaryFolder } from '../cli/cli.ts'
import { repositoryRoot } from '../support/bundle.ts'

test('the package of a release names its repository, home page and bug tracker', () => {
  const workflow = readFileSync(join(repositoryRoot, '.github/workflows/release.yml'), 'utf8')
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
