/**
 * Migrates the data that several servers share to a new format, once all of them can read it. The leader does this; if it stops meanwhile,
 * the next leader continues.
 */
import type { Clock } from '../../../lib/clock.ts'
import { MeshError } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { isTooOld, previousRelease, tooOldText } from '../../../lib/version.ts'
import type { SharedFormat } from '../../state/store/shared-format.ts'
import { PeriodicTask } from '../../lib/periodic-task.ts'
import type { ServerRecord, ServerTable } from './server-table.ts'
import type { Servers } from './servers.ts'

export interface FormatChangeOptions {
  format: Pick<SharedFormat, 'isBehind' | 'latest' | 'raise' | 'convert' | 'finish'>
  servers: Pick<Servers, 'list'>
  /** Runs the migrations that read several records. They find nothing to do once they have run. */
  migrateRelated?: () => Promise<void>
  clock: Clock
  logger: Logger
}

const checkMs = 5000
/** How long all servers must have been able to read the new format, so that an older server can restart without being locked out. */
const graceMs = 60_000
/**
 * Minimum time between raising the format and finishing the migration. It outlasts any write that a server began before it saw the new
 * format.
 */
const lateWriteMs = 10_000

/** Throws if a live server is too old to run beside this one. Otherwise raises the format of the data, so that no such server can return. */
export async function refuseOldServers(table: ServerTable, own: ServerRecord, format: Pick<SharedFormat, 'raise'>): Promise<void> {
  const old = table.list().value.find(each => each.id !== own.id && isTooOld(each.dataFormat))
  if (old) throw new MeshError('unsupported', tooOldText(`The server ${old.node}`))
  await format.raise(Math.min(previousRelease.protocol, own.dataFormat))
}

export class FormatChange {
  readonly #options: FormatChangeOptions
  #task: PeriodicTask | undefined
  #isWaiting = false
  /** Since when all servers have been able to read the new format, in monotonic ms. */
  #readySinceMs: number | undefined
  #raisedAtMs: number | undefined

  constructor(options: FormatChangeOptions) {
    this.#options = options
  }

  start(): Promise<void> {
    this.#readySinceMs = undefined
    this.#raisedAtMs = undefined
    const { format, clock, logger } = this.#options
    if (!format.isBehind) return Promise.resolve()
    const failure = { level: 'warn', message: 'stored data could not be migrated to the new format; trying again' } as const
    this.#task = new PeriodicTask({ everyMs: checkMs, failure, clock, logger }, async () => {
      await this.#check()
      if (!format.isBehind) this.#task?.stop()
    })
    return Promise.resolve()
  }

  async stop(): Promise<void> {
    await this.#task?.close()
  }

  async #check(): Promise<void> {
    const { format, servers, migrateRelated, clock, logger } = this.#options
    const now = clock.monotonicMs()
    if (this.#raisedAtMs === undefined) {
      const older = servers.list().value.filter(({ dataFormat }) => dataFormat < format.latest)
      if (older.length > 0) {
        const names = older.map(({ node }) => node)
        if (!this.#isWaiting)
          logger.info({ servers: names, format: format.latest }, 'stored data keep their format until these are updated')
        this.#isWaiting = true
        this.#readySinceMs = undefined
        return
      }
      this.#readySinceMs ??= now
      if (now - this.#readySinceMs < graceMs) return
      await format.raise()
      this.#raisedAtMs = now
    }
    const converted = await format.convert()
    if (converted > 0) logger.info({ entries: converted, format: format.latest }, 'stored data migrated to a new format')
    else if (now - this.#raisedAtMs > lateWriteMs) {
      await migrateRelated?.()
      await format.finish()
      // Until `finish`, the servers have written the former format.
      await migrateRelated?.()
    }
  }
}
