// `npm run demo`: the same as `./dev demo`, for machines without bash. Arguments go to the demo.
import './check-node.mjs'
import { runNodeOrExit } from './run-node.mjs'

runNodeOrExit('scripts/install.mjs', 'runtime')
runNodeOrExit('--conditions=billonce-source', 'examples/demo/demo.ts', ...process.argv.slice(2))
