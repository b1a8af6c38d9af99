/** The steps that bring stored data and backups of earlier formats to the present one. */

export interface StoredValue {
  key: string
  value: Uint8Array
}

/** One step from a format to the next. Backups of the earlier format take the same step when they are restored. */
export interface Migration {
  /** The format that this step leads to. */
  format: number
  /** For the log: what changes. */
  about: string
  /**
   * The new form of an entry, under the same key or another; undefined removes it. Must not depend on other entries. Several servers write both forms for
   * a while: so an entry that has the new form stays as it is, and a step for them changes no key.
   */
  entry(old: StoredValue): StoredValue | undefined
  /** The former value for a new one, written while several servers share the data and some of them do not read the new format. Absent: it is the same. */
  back?(next: StoredValue): Uint8Array
  /**
   * From this format on, servers that share a store write each value with a checksum; the embedded engine has its own. Returns true for the keys
   * that get one at once, with a new revision. They must have no lease. Others get it with their next write.
   */
  checksumsAtOnce?(key: string): boolean
  /** Entries to add, with the newest revision. */
  adds?: readonly StoredValue[]
}

/** The format of data without a number. Formats 1 and 2 differ only in records that the agent writes itself. */
export const firstFormat = 2

export function latestFormat(migrations: readonly Migration[]): number {
  return migrations.reduce((latest, { format }) => Math.max(latest, format), firstFormat)
}

/** The steps from a format to the latest, in order. */
export function stepsFrom(format: number, migrations: readonly Migration[]): Migration[] {
  return migrations.filter(each => each.format > format).sort((a, b) => a.format - b.format)
}

/** Takes an entry through several steps. */
export function migrated(old: StoredValue, steps: readonly Migration[]): StoredValue | undefined {
  return steps.reduce<StoredValue | undefined>((entry, step) => entry && step.entry(entry), old)
}
