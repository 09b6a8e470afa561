/** Preloaded into a framework's processes, so that they stay on this machine. `next dev` would ask npm for updates. */
const { fetch } = globalThis

globalThis.fetch = async (input, init) => {
  const { hostname } = new URL(input instanceof Request ? input.url : input)
  if (!['', '127.0.0.1', '[::1]', 'localhost'].includes(hostname)) throw new TypeError(`${hostname} is not local.`)
  return await fetch(input, init)
}
