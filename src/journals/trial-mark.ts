/**
 * The suffix of an empty file that marks an SQLite journal as created for trying things out: at a relative path, or on a
 * disk that its host discards. It is outside sqlite/ because both threads use it, and the build removes the worker's
 * modules from that folder.
 */
export const TRIAL_MARK = '.trial'
