/** The steps that migrate stored data and backups from earlier formats to the current one. */

export interface StoredValue {
  key: string
  value: Uint8Array
}

/** One step from a format to the next. Backups of the earlier format take the same step when they are restored. */
export interface Migration {
  /** The format that this step leads to. */
  format: number
  /** Describes the change, for the log. */
  about: string
  /**
   * Returns the new form of an entry, under the same key or another; undefined removes it. The result must not depend on other entries.
   * During a rolling upgrade, servers write both forms. So an entry that already has the new form must stay as it is, and a step for a
   * shared store must not change keys.
   */
  entry(old: StoredValue): StoredValue | undefined
  /**
   * Converts a value of this step's format back to the previous format. It is applied to writes while some servers of a shared store cannot
   * read the new format. Omit it if values are the same in both formats.
   */
  back?(next: StoredValue): Uint8Array
  /**
   * If a step defines this method, servers that share a store write each value with a checksum from this format on (the embedded engine has
   * its own checksums). It returns true for the keys that the migration rewrites with a checksum, and so with a new revision; they must
   * have no lease. Other keys get a checksum with their next write.
   */
  checksumsAtOnce?(key: string): boolean
  /** Entries to add, with the newest revision. */
  adds?: readonly StoredValue[]
}

/** The format of data that have no format number. Formats 1 and 2 differ only in records that the agent writes itself. */
export const firstFormat = 2

export function latestFormat(migrations: readonly Migration[]): number {
  return migrations.reduce((latest, { format }) => Math.max(latest, format), firstFormat)
}

/** The steps from a format to the latest, in order. */
export function stepsFrom(format: number, migrations: readonly Migration[]): Migration[] {
  return migrations.filter(each => each.format > format).sort((a, b) => a.format - b.format)
}

/** Applies several steps to an entry. Returns undefined if one of them removes it. */
export function migrated(old: StoredValue, steps: readonly Migration[]): StoredValue | undefined {
  return steps.reduce<StoredValue | undefined>((entry, step) => entry && step.entry(entry), old)
}
