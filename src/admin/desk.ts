/**
 * `billonce/desk`: the old name of `billonce/admin`. An editor cannot mark an import path, so each function is marked.
 *
 * @deprecated Import from `billonce/admin`.
 * @module
 */
export * from './admin.ts'
export {
  /** @deprecated Import it from `billonce/admin`. */
  acknowledgeAlert,
  /** @deprecated Import it from `billonce/admin`. */
  findAlerts,
  /** @deprecated Import it from `billonce/admin`. */
  journalHealth,
  /** @deprecated Import it from `billonce/admin`. */
  listEntries,
  /** @deprecated Import it from `billonce/admin`. */
  parseReceived,
  /** @deprecated Import it from `billonce/admin`. */
  prune,
  /** @deprecated Import it from `billonce/admin`. */
  readEvidence,
  /** @deprecated Import it from `billonce/admin`. */
  readFilter,
  /** @deprecated Import it from `billonce/admin`. */
  readTimeMs,
  /** @deprecated Import it from `billonce/admin`. */
  reconcile,
  /** @deprecated Import it from `billonce/admin`. */
  recordEvidence,
  /** @deprecated Import it from `billonce/admin`. */
  retryRejected,
} from './admin.ts'
