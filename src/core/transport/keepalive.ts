/** The quota for `keepalive` requests, which continue after their page is closed. */

/**
 * Browsers fail a keepalive request with a network error when all such bodies in flight on a page exceed 64 KiB
 * (https://fetch.spec.whatwg.org/#http-network-or-cache-fetch, inflightKeepaliveBytes). Other scripts share that quota,
 * and Chromium counts a body until its response has been read. So we use at most half.
 */
const MAX_KEEPALIVE_BYTES = 32 * 1024

/** The bytes of all keepalive bodies in flight, shared by all clients that use this module instance. */
let inFlightBytes = 0

/** @returns a function that releases the reservation, or `undefined` if the body does not fit */
export function reserveKeepalive(body: string): (() => void) | undefined {
  const bytes = new TextEncoder().encode(body).length
  if (inFlightBytes + bytes > MAX_KEEPALIVE_BYTES) return undefined
  inFlightBytes += bytes
  return () => {
    inFlightBytes -= bytes
  }
}
