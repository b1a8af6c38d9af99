/**
 * Consul's autopilot settings, for clients that write and read them. Only `cleanupDeadServers` and `serverStabilizationTimeMs` have an
 * effect, in members/server-nodes.ts. The others have none, because the store manages its own quorum.
 */
import * as z from 'zod'
import { duration } from '../../../lib/shape.ts'
import { commit, putRecord, unchanged } from '../../state/catalog/commit.ts'
import { keys } from '../../state/catalog/keys.ts'
import type { Change } from '../../state/catalog/records.ts'
import type { PrivateTable, Tables } from '../../state/catalog/tables/tables.ts'
import type { Store } from '../../state/store/store.ts'

export const AutopilotSettings = z.object({
  cleanupDeadServers: z.boolean().default(true),
  lastContactThresholdMs: duration('LastContactThreshold').default(200),
  maxTrailingLogs: z.number().int().nonnegative().default(250),
  minQuorum: z.number().int().nonnegative().default(0),
  serverStabilizationTimeMs: duration('ServerStabilizationTime').default(10_000),
  redundancyZoneTag: z.string().default(''),
  disableUpgradeMigration: z.boolean().default(false),
  upgradeVersionTag: z.string().default(''),
  createIndex: z.number().default(0),
  modifyIndex: z.number().default(0),
})
export type AutopilotSettings = z.infer<typeof AutopilotSettings>

/** The index of settings that were never written, as in a new Consul cluster. Clients send the last index back, and treat 0 as none. */
const unwrittenIndex = 4

export class AutopilotTable implements PrivateTable {
  readonly prefix = keys.autopilot()
  /** The stored settings; undefined until they are first written. */
  settings: AutopilotSettings | undefined

  apply({ value, createIndex, modifyIndex }: Change): void {
    const parsed = AutopilotSettings.safeParse(value)
    this.settings = parsed.success ? { ...parsed.data, createIndex, modifyIndex } : undefined
  }

  clear(): void {
    this.settings = undefined
  }
}

export class Autopilot {
  readonly #options: { store: Store; tables: Tables; table: AutopilotTable }

  constructor(options: { store: Store; tables: Tables; table: AutopilotTable }) {
    this.#options = options
  }

  read(): AutopilotSettings {
    return this.#options.table.settings ?? { ...AutopilotSettings.parse({}), createIndex: unwrittenIndex, modifyIndex: unwrittenIndex }
  }

  /** Writes the settings. Returns false if `cas` is given and is not their current index. */
  write(settings: AutopilotSettings, cas: number | undefined): Promise<boolean> {
    const { store, tables, table } = this.#options
    return commit(store, tables, () => {
      if (cas !== undefined && cas !== this.read().modifyIndex) return { result: false }
      const key = keys.autopilot()
      return { result: true, ops: [putRecord(key, settings)], compare: [unchanged(key, table.settings)] }
    })
  }
}
