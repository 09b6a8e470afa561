// React Native's own fetch, URL and AbortController. Its full setup needs native modules, so they are installed one by one.
import { AbortController } from './node_modules/react-native/src/private/webapis/dom/abort-api/AbortController'
import { AbortSignal_public } from './node_modules/react-native/src/private/webapis/dom/abort-api/AbortSignal'
import { URL, URLSearchParams } from 'react-native/Libraries/Blob/URL'
import 'whatwg-fetch'

Object.assign(globalThis, { AbortController, AbortSignal: AbortSignal_public, URL, URLSearchParams })
