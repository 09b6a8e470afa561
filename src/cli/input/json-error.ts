/** Describes a JSON syntax error without quoting the file, which has secrets. `JSON.parse`'s own message quotes it. */

/** Locates the error, such as `it has the character U+201C at line 1, column 2`. */
export function describeJsonError(text: string, error: unknown): string {
  // V8 reports no position for an invalid value. All valid values here are strings or objects, so the error is at the
  // first character outside a string that is not JSON punctuation.
  const position = /at position (\d+)(?: \(.*\))?$/.exec(String(error))?.[1]
  const outside = text.replaceAll(/"(?:[^"\\]|\\.)*"/gs, (string) => '"'.repeat(string.length))
  const index = position === undefined ? outside.search(/[^"{}:, \t\r\n]/) : Number(position)
  const [character] = index < 0 ? [] : text.slice(index)
  if (character === undefined) return 'a value, a quote or a closing brace is missing'
  const lines = text.slice(0, index).split('\n')
  return `it has ${describeCharacter(character)} at line ${lines.length}, column ${(lines.at(-1)?.length ?? 0) + 1}`
}

/** Names a character by its code point. Letters and digits are not named, because they may be part of a secret. */
export function describeCharacter(character: string): string {
  if (/[\r\n]/.test(character)) return 'a line break'
  if (/[\p{L}\p{N}]/u.test(character)) return 'an unexpected letter or digit'
  return `the character U+${character.codePointAt(0)?.toString(16).toUpperCase().padStart(4, '0')}`
}
