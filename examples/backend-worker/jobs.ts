/** Stands for a table of finished jobs. No value may depend on the current time, because a rerun must repeat it. */
export interface Job {
  /** The ID of your own record. A queue's job ID can change with each run, or start again at 1. */
  readonly id: string
  readonly customer: string
  readonly plan: 'metered' | 'prepaid'
  readonly pages: number
  readonly endedAt: Date
}

export const finishedJobs: readonly Job[] = [
  { id: 'job-7', customer: 'cus_ada', plan: 'metered', pages: 120, endedAt: new Date('2026-01-15T09:30:00Z') },
  { id: 'job-8', customer: 'cus_ben', plan: 'prepaid', pages: 31, endedAt: new Date('2026-01-15T09:45:00Z') },
  { id: 'job-9', customer: 'cus_ada', plan: 'metered', pages: 4, endedAt: new Date('2026-01-15T10:10:00Z') },
]
