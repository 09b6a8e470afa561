/** Whether this process is a developer's, or a test. An unset `NODE_ENV` says nothing, because many servers have none. */
export function isDevelopment(): boolean {
  // Without `globalThis` or `?.`, so that a bundler can replace the expression for a runtime that has no `process`.
  const mode = process.env['NODE_ENV']
  if (mode === 'production') return false
  if (mode === 'development' || mode === 'test') return true

  // Vitest and Jest set NODE_ENV, but node:test does not. `node --test` sets this variable for its child processes. A
  // test file that runs without one shows only in Node's undocumented list of loaded modules.
  const { moduleLoadList } = process as { moduleLoadList?: readonly string[] }
  return process.env['NODE_TEST_CONTEXT'] !== undefined || moduleLoadList?.includes('NativeModule test') === true
}
