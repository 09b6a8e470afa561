/** What the warnings about the set-up share. */
import type { JournalEntry } from '../../model/entry/entry.ts'
import type { Classification } from '../../model/response/classification.ts'
import type { AttemptResponse } from '../../model/response/response.ts'

export interface Warning {
  readonly when: 'always' | 'new-client' | 'new-endpoint'
  readonly message: string
}

export interface EndedAttempt {
  /** The entry with the result of the attempt. */
  readonly entry: JournalEntry
  readonly response: AttemptResponse
  readonly classification: Classification
  /** Whether a caller is waiting, who gets the outcome and its hint. */
  readonly hasCall: boolean
  readonly hasFixedCredentials: boolean
  /** Returns the hint for an entry that will be retried. */
  readonly explain: () => string | undefined
}

export const SEE_MANUAL = 'See billonce/docs/troubleshooting.md.'
export const CHECK_PATH = "Check baseUrl: the write's path is appended to it, so a /v1 can be doubled."
export const OLD_URL_STAYS = 'Unless endpoint is set, stored writes stay with their old URL.'
export const RUN_ALERTS = 'Run `billonce alerts --older-than 0s` for the next steps.'
