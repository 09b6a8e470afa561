/** The messages between the developer panel and the demo server. A real app has neither. */

/** `unreachable` and `slow` last until they are switched off. The others affect one request. */
export type FaultName = 'unreachable' | 'slow' | 'lose-response' | 'reject'

export interface ApiState {
  readonly faults: readonly FaultName[]
  readonly requests: readonly RequestSummary[]
  /** The number of billed visits. */
  readonly effects: number
  readonly minutes: number
  readonly reports: readonly ReportSummary[]
}

/** A visit that a phone has reported as stuck. */
export interface ReportSummary {
  /** The visit's ID. */
  readonly visit: string
  readonly customer: string
  readonly minutes: number
  readonly cause: string
  /** The names of the visit's technician, and of the one who was signed in at the report. */
  readonly owner: string
  readonly reporter: string
  readonly isBooked: boolean
}

export interface RequestSummary {
  readonly number: number
  readonly atMs: number
  readonly key: string
  readonly account: string
  /** What the API did, such as `executed` or `replayed`. */
  readonly did: string
  /** The status, or why there was none. */
  readonly response: string
}

export interface FaultSwitch {
  readonly name: FaultName
  readonly on: boolean
}

/** What the panel posts: a fault's switch, or the ID of a visit that support books. */
export type PanelAction = FaultSwitch | { readonly book: string }
