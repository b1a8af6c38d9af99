/**
 * Continues the maintenance modes that a Consul client left in the data directory, so that a drained instance still gets no traffic after
 * its host migrates from Consul to isthmus. The import happens before the agent reports its services to a server. Consul's files are
 * not changed, so only those that Consul has written since the last import are read.
 */
import { existsSync, readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import { replaceFile } from '../../../lib/host/replace-file.ts'
import { nodeMaintenanceId, serviceMaintenancePrefix } from '../../../mesh/catalog/check.ts'
import type { LocalAgent } from './local-agent.ts'

interface ConsulCheck {
  id: string
  notes: string
}

export interface MaintenanceOptions {
  dataDir: string
  /** The directory of the marker file whose time is that of the last import. */
  ownDir: string
  logger: Logger
}

/** Imports Consul's maintenance modes. Call it after the services of the configuration are registered. */
export async function continueMaintenance(agent: LocalAgent, { dataDir, ownDir, logger }: MaintenanceOptions): Promise<void> {
  const [directory, done] = [join(dataDir, 'checks'), join(ownDir, 'consul-maintenance-read')]
  if (!existsSync(directory)) return
  const importedMs = statSync(done, { throwIfNoEntry: false })?.mtimeMs ?? -Infinity
  // Consul replaces a check's file by renaming, which changes the time of the directory.
  if (statSync(directory).mtimeMs <= importedMs) return
  for (const { id, notes: reason } of readChecks(directory, importedMs, logger)) {
    if (id === nodeMaintenanceId) await agent.setNodeMaintenance(true, reason)
    if (!id.startsWith(serviceMaintenancePrefix)) continue
    const service = id.slice(serviceMaintenancePrefix.length)
    if (agent.service(service)) await agent.setServiceMaintenance(service, true, reason)
    else {
      logger.warn(
        { service, reason },
        'this service was in maintenance at Consul and is in no configuration file; run "isthmus maint --enable --service ID" when it is registered again',
      )
    }
  }
  replaceFile(done, Buffer.alloc(0), 0o600)
}

/** Reads Consul's check files. An unreadable file is logged, and does not prevent the agent from starting. */
function readChecks(directory: string, sinceMs: number, logger: Logger): ConsulCheck[] {
  const orNothing = <T>(path: string, read: () => T[]): T[] => {
    try {
      return read()
    } catch (error) {
      logger.warn({ path, error: messageOf(error) }, 'cannot read checks of Consul; a maintenance mode among them is off now')
      return []
    }
  }
  return orNothing(directory, () => readdirSync(directory, { withFileTypes: true }))
    .filter(entry => entry.isFile())
    .map(({ name }) => join(directory, name))
    .flatMap(path => orNothing(path, () => (statSync(path).mtimeMs > sinceMs ? [readCheck(path)] : [])))
}

/** Consul has one file for each check that does not come from its configuration. */
function readCheck(path: string): ConsulCheck {
  const { Check: check } = JSON.parse(readFileSync(path, 'utf8')) as { Check?: { CheckID?: unknown; Notes?: unknown } }
  if (typeof check?.CheckID !== 'string') throw new MeshError('invalid', 'it has no Check.CheckID')
  return { id: check.CheckID, notes: typeof check.Notes === 'string' ? check.Notes : '' }
}
