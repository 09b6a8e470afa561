/**
 * The suffix of an empty file beside the default SQLite journal, which marks it as created for trying things out. It is
 * outside sqlite/ because both threads use it, and the build removes the worker's modules from that folder.
 */
export const TRIAL_MARK = '.trial'
