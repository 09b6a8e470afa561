/** Builds the journal's documents, so that `insertMany` can fill a large journal quickly. */
import { createRow, toDocumentId, toKeyId } from '../../../src/journals/mongodb/documents.ts'
import type { OperationDocument } from '../../../src/journals/mongodb/documents.ts'
import type { JournalEntry } from '../../../src/core/model/entry/entry.ts'

export function buildDocument(newest: JournalEntry, earlier: readonly JournalEntry[] = []): OperationDocument {
  const keys = [...earlier, newest].map(toKeyId)
  return { _id: toDocumentId(newest), keys, earlier: earlier.map(createRow), newest: createRow(newest) }
}
