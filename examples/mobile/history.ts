/** The app's own record of booked and withdrawn visits, which the waiting store does not list. `onSettled` writes it. */
import { get, update } from 'idb-keyval'
import type { Visit } from './visits.ts'

const RETENTION_MS = 7 * 86_400_000

type PastVisit = Visit & { readonly addedAtMs: number }

/** Replaces a visit with the same ID, because the handler can run twice for it. */
export async function addToHistory(scope: string, visit: Visit): Promise<void> {
  const nowMs = Date.now()
  await update<PastVisit[]>(`history:${scope}`, (visits = []) => [
    ...visits.filter(({ id, addedAtMs }) => id !== visit.id && nowMs - addedAtMs < RETENTION_MS),
    { ...visit, addedAtMs: nowMs },
  ])
}

export async function readHistory(scope: string): Promise<readonly Visit[]> {
  return (await get<PastVisit[]>(`history:${scope}`)) ?? []
}
