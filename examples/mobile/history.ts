/** The app's own record of booked, withdrawn and handed-over visits. `onSettled` and the report write it. */
import { get, update } from 'idb-keyval'
import type { Visit } from './visits.ts'

const RETENTION_MS = 7 * 86_400_000

type PastVisit = Visit & { readonly addedAtMs: number }

/** Replaces a visit with the same ID, because the handler can run twice for it. */
export async function addToHistory(scope: string, visit: Visit): Promise<void> {
  const nowMs = Date.now()
  await update<PastVisit[]>(`history:${scope}`, (visits = []) => {
    // The result of a visit can arrive while it is being reported.
    if (visit.status === 'handed-over' && visits.some(({ id }) => id === visit.id)) return visits

    const others = visits.filter(({ id, addedAtMs }) => id !== visit.id && nowMs - addedAtMs < RETENTION_MS)
    return [...others, { ...visit, addedAtMs: nowMs }]
  })
}

export async function readHistory(scope: string): Promise<readonly Visit[]> {
  return (await get<PastVisit[]>(`history:${scope}`)) ?? []
}
