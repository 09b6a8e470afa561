/**
 * Code that only React Native needs. Browser bundles get react-native-browser.ts instead (`#react-native` in
 * package.json).
 */

/** Packages for the globals that React Native may lack. */
export const POLYFILLS: Readonly<Record<string, string>> = {
  crypto: 'react-native-get-random-values',
  TextDecoder: '@bacons/text-decoder',
}

export function isReactNative(): boolean {
  return globalThis.navigator?.product === 'ReactNative'
}
