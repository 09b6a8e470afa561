/** Parses the flags that take a URL. */
import { usageError } from '../errors.ts'

export function parseBaseUrl(text: string): string {
  if (!isHttpUrl(text)) throw usageError('--base-url must be an absolute URL, such as https://api.example.com.')
  const { href } = new URL(text)
  return href.endsWith('/') ? href : `${href}/`
}

function isHttpUrl(text: string): boolean {
  return URL.canParse(text) && /^https?:$/.test(new URL(text).protocol)
}

/** Normalizes a URL. An endpoint ID is returned unchanged. */
export function parseEndpointFlag(text: string): string {
  return isHttpUrl(text) ? parseBaseUrl(text) : text
}
