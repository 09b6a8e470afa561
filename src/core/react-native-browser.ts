/** Replaces react-native.ts in browser bundles. */
export const POLYFILLS: Readonly<Record<string, string>> = {}

export function isReactNative(): boolean {
  return false
}
