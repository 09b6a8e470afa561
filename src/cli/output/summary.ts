/** The counts per endpoint and scope that `resume` and `reconcile` print. */
import type { GroupFilter } from '../journal/groups.ts'
import type { Output } from './output.ts'
import { formatTable } from './table.ts'
import type { Column } from './table.ts'

export function sumCounts<Name extends string>(
  results: readonly Readonly<Record<Name, number>>[],
  names: readonly Name[],
): Record<Name, number> {
  // The cast is needed because `Object.fromEntries` loses the key type.
  return Object.fromEntries(
    names.map((name) => [name, results.reduce((sum, result) => sum + result[name], 0)]),
  ) as Record<Name, number>
}

export function formatSummaryTable<Name extends string>(
  results: readonly (GroupFilter & Readonly<Record<Name, number>>)[],
  names: readonly Name[],
  out: Output,
): string {
  type Result = GroupFilter & Readonly<Record<Name, number>>
  const columns: readonly Column<Result>[] = [
    { head: 'SCOPE', value: (result) => result.scope ?? '', minWidth: 8 },
    { head: 'ENDPOINT', value: (result) => result.endpoint ?? '', minWidth: 10, dropOrder: 1 },
    ...names.map((name): Column<Result> => ({
      head: name.toUpperCase(),
      value: (result) => (result[name] === 0 && name !== 'total' ? '' : String(result[name])),
      align: 'right',
      hideIfEmpty: true,
    })),
  ]
  return formatTable(columns, results, out.width, (text) => out.paint('bold', text))
}
