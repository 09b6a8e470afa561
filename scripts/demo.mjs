// `npm run demo`: the same as `./dev demo`, for machines without bash. Arguments go to the demo.
import { requireSupportedNode, runNodeOrExit } from './supported-node.mjs'

requireSupportedNode()
runNodeOrExit('scripts/install.mjs', 'runtime')

const flags = ['--conditions=billonce-source', '--disable-warning=ExperimentalWarning']
// Node 22.13 to 22.17 need a flag to run TypeScript.
if (!process.features.typescript) flags.push('--experimental-strip-types')

runNodeOrExit(...flags, 'examples/demo/demo.ts', ...process.argv.slice(2))
