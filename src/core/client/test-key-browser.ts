/** Replaces test-key.ts in browser bundles (`#test-key` in package.json), because a page has no provider's secret key. */
export function assertNoTestKey(): void {}
export function assertNoReturnedTestKey(): void {}
