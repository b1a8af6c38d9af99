/** The limits of audit records. The writer of a large transaction needs them too, to leave room for its records. */

export const auditLimits = {
  /**
   * Retention limits for one group of records in one partition. Each server may exceed them by the fraction `slack` before it trims the
   * group, and by the records of one request.
   */
  records: 2000,
  bytes: 2 * 1024 * 1024,
  slack: 0.05,
  /**
   * Size limits for `Before` and `After` together. Above `wholeBytes` only the changed parts are recorded; above `changeBytes` both are
   * left out.
   */
  wholeBytes: 2048,
  changeBytes: 32 * 1024,
  /** The size that a transaction reserves for the key and the other fields of a record. */
  headerBytes: 768,
} as const
