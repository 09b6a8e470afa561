/** Stores the type declarations of the latest release in `data/declarations`. */
import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import { removeTree } from '../../support/files.ts'
import { extractRelease, PREVIOUS_RELEASE } from '../../support/releases.ts'

const root = join(import.meta.dirname, '../../..')
const target = join(import.meta.dirname, '../data/declarations', `${PREVIOUS_RELEASE}.tgz`)

// Inside the repository, so that the release finds its dependencies.
mkdirSync(join(root, '.cache'), { recursive: true })
const cwd = mkdtempSync(join(root, '.cache/release-'))
extractRelease(PREVIOUS_RELEASE, cwd, ['.'])
const compiler = join(root, 'node_modules/@typescript/native/bin/tsc')
const flags = ['-p', 'tsconfig.build.json', '--emitDeclarationOnly', '--removeComments', '--noCheck']
execFileSync(process.execPath, [compiler, ...flags, '--declarationMap', 'false'], { cwd, stdio: 'inherit' })
execFileSync('tar', ['-czf', target, 'package.json', 'dist'], { cwd })
removeTree(cwd)
