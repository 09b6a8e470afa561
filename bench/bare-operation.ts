/**
 * The baseline's SQL: one INSERT and one UPDATE per operation. Both are generated from rows that the journal wrote, so
 * they always match its current schema.
 */
export type Row = Readonly<Record<string, unknown>>

export interface BareOperation {
  readonly insert: string
  readonly update: string
  /** The parameters of both statements for another operation, given the columns in which it differs. */
  readonly buildValues: (values: Row) => readonly [inserted: unknown[], updated: unknown[]]
}

/**
 * @param rows the row of an operation when it was begun, and when it was settled
 * @param unique the column by which the UPDATE finds the row
 * @param mark the placeholder of the nth value
 */
export function bareOperation(
  table: string,
  [begun, settled]: readonly [Row, Row],
  unique: string,
  mark: (nth: number) => string,
): BareOperation {
  const columns = Object.keys(begun).filter((column) => column !== 'id')
  const changed = columns.filter((column) => begun[column] !== settled[column])
  const marks = columns.map((_column, index) => mark(index + 1))
  const changes = changed.map((column, index) => `${column} = ${mark(index + 1)}`)
  return {
    insert: `INSERT INTO ${table} (${columns.join(', ')}) VALUES (${marks.join(', ')})`,
    update: `UPDATE ${table} SET ${changes.join(', ')} WHERE ${unique} = ${mark(changed.length + 1)} AND version = 1`,
    buildValues: (values) => [
      columns.map((column) => values[column] ?? begun[column]),
      [...changed.map((column) => settled[column]), values[unique]],
    ],
  }
}
