/** Replaces server-warnings.ts in browser bundles (`#server-warnings` in package.json), because a page logs none of them. */
export function warnOfUnknown(): void {}
export function findCredentialsWarning(): undefined {}
export function findServerWarning(): undefined {}
