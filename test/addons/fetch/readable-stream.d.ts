// The types of `square` name this package, which has none.
declare module 'readable-stream' {
  export { Readable } from 'node:stream'
}
