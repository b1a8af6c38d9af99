/** Decides at which address the proxies dial a service's app (mesh/catalog/dial-address.ts). */
import { dialAddressMeta } from '../../../../mesh/catalog/dial-address.ts'
import type { ServiceDefaults } from '../../../../mesh/config/config-entry.ts'
import { isHttpLike } from '../../../../mesh/config/protocol.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import { hasConsumer } from '../../../../mesh/routing/exported.ts'
import { earlierExports } from '../../../../mesh/sharing/earlier-exports.ts'
import { ReadSet } from '../tables/read-set.ts'
import type { Tables } from '../tables/tables.ts'
import { namesLeadingTo } from './chains.ts'

export type DialTables = Pick<Tables, 'configEntry' | 'configEntries' | 'partitionName' | 'protocol'>

/** Says whether peers can reach the service since before the upgrade, only since after it, or not at all. */
type Exported = 'earlier' | 'new' | undefined

/** A service that no peer can reach keeps the host's address, so that an upgrade does not move its local callers to another site. */
export function avoidsHostAddress(defaults: ServiceDefaults | undefined, protocol: string, exported: Exported): boolean {
  const chosen = defaults?.meta?.[dialAddressMeta]
  return isHttpLike(protocol) && (chosen ? chosen !== 'host' : exported === 'new')
}

/** True for an HTTP service that is dialled at the host's address only because it was shared before the upgrade. */
export function keepsEarlierAddress(service: string, tables: DialTables): boolean {
  return exportedSince(service, tables) === 'earlier' && !chosenDialAddress(service, tables) && isHttpLike(tables.protocol(service).value)
}

export function chosenDialAddress(service: string, tables: DialTables): string | undefined {
  return tables.configEntry('service-defaults', service).value?.meta?.[dialAddressMeta]
}

export function exportedSince(service: string, tables: DialTables, reads = new ReadSet()): Exported {
  const exports = reads.read(tables.configEntry('exported-services', tables.partitionName))
  if (exports === undefined) return undefined
  const earlier = earlierExports(exports)
  const exported = reads.read(namesLeadingTo(tables, service)).filter(name => hasConsumer(exports, name, () => true))
  if (exported.length === 0) return undefined
  // The service's own export decides, so that a new route from an earlier name does not move it back.
  const deciding = exported[0] === service ? [service] : exported
  return earlier.has('*') || deciding.some(each => earlier.has(nameKey(each))) ? 'earlier' : 'new'
}
