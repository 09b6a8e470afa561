/**
 * Decodes request bodies and files, including those saved by Windows tools and spreadsheets. Invalid bytes are never
 * decoded as the replacement character U+FFFD, because that would change the IDs in the text.
 */

/**
 * Decodes UTF-8, or UTF-16 with a byte order mark, and strips the mark.
 *
 * @param declared the charset that the sender declared. It is only a fallback, because UTF-8 JSON is often mislabeled.
 * @returns the text, or the likely encoding as `looksLike` if the bytes cannot be decoded
 */
export function readText(
  bytes: Uint8Array,
  declared?: string,
): { readonly text: string } | { readonly looksLike: string } {
  const [first, second] = bytes
  const marked =
    first === 0xff && second === 0xfe ? 'utf-16le' : first === 0xfe && second === 0xff ? 'utf-16be' : 'utf-8'
  for (const encoding of [marked, declared ?? marked]) {
    try {
      const text = new TextDecoder(encoding, { fatal: true }).decode(bytes)
      // UTF-16 without a byte order mark decodes as valid UTF-8, with a NUL beside each letter.
      if (!text.includes('\0')) return { text }
    } catch {
      // Wrong encoding, or one that this runtime does not support.
    }
  }
  const nuls = bytes.reduce((count, byte) => (byte === 0 ? count + 1 : count), 0)
  if (nuls === 0) return { looksLike: 'Windows-1252 or another old encoding' }
  return { looksLike: nuls * 4 > bytes.length ? 'UTF-16 without a byte order mark' : 'a binary file' }
}

/** Trims a value and strips its surrounding quotes, which Docker keeps when it reads an env file. */
export function unquoted(text: string): string {
  return text.trim().replace(/^(["'])(.*)\1$/, '$2')
}
