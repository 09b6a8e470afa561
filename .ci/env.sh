# Source this file to get Node 26 or newer in PATH. If the system's Node is older, it installs the build that is
# locked in .ci/node.
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
if ! node -e 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' 2>/dev/null; then
  [ -x "$root/.ci/node/node_modules/.bin/node" ] || npm ci --prefix "$root/.ci/node" >&2
  export PATH="$root/.ci/node/node_modules/.bin:$PATH"
fi
