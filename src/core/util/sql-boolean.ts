/** Reads a boolean from the user's database. SQLite and MySQL return 1 or 0. Any other value gives `undefined`. */
export function readSqlBoolean(value: unknown): boolean | undefined {
  const read = typeof value === 'bigint' ? Number(value) : value
  if (read === true || read === 1) return true
  return read === false || read === 0 ? false : undefined
}
