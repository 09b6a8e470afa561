/** Stores the type declarations of a release in `data/declarations`. Usage: `node write-declarations.ts <commit>` */
import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'

const commit = process.argv[2] ?? 'HEAD'
const root = join(import.meta.dirname, '../../..')
const target = join(import.meta.dirname, '../data/declarations', `${commit}.tgz`)

// Inside the repository, so that the release finds its dependencies.
mkdirSync(join(root, '.cache'), { recursive: true })
const cwd = mkdtempSync(join(root, '.cache/release-'))
const input = execFileSync('git', ['archive', commit], { cwd: root, maxBuffer: 2 ** 26 })
execFileSync('tar', ['-x'], { cwd, input })
const compiler = join(root, 'node_modules/@typescript/native/bin/tsc')
const flags = ['-p', 'tsconfig.build.json', '--emitDeclarationOnly', '--removeComments', '--noCheck']
execFileSync(process.execPath, [compiler, ...flags], { cwd, stdio: 'inherit' })
execFileSync('tar', ['-czf', target, 'package.json', 'dist'], { cwd })
rmSync(cwd, { recursive: true })
