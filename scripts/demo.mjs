// `npm run demo`: the same as `./dev demo`, for machines without bash. Arguments go to the demo.
import { requireSupportedNode, runNodeOrExit } from './supported-node.mjs'

requireSupportedNode()
runNodeOrExit('scripts/install.mjs', 'runtime')

const flags = ['--conditions=billonce-source', '--disable-warning=ExperimentalWarning']
runNodeOrExit(...flags, 'examples/demo/demo.ts', ...process.argv.slice(2))
