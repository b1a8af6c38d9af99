/** Decides at which address the proxies dial a service's app (mesh/catalog/dial-address.ts). */
import { ReadSet } from '../tables/read-set.ts'
import { earlierExports } from '../../../../mesh/sharing/earlier-exports.ts'
import { dialAddressMeta } from '../../../../mesh/catalog/dial-address.ts'
import type { ServiceDefaults } from '../../../../mesh/config/config-entry.ts'
import { isHttpLike } from '../../../../mesh/config/protocol.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import type { Tables } from '../tables/tables.ts'
import { namesLeadingTo } from './chains.ts'

export type DialTables = Pick<Tables, 'configEntry' | 'configEntries' | 'partitionName' | 'protocol'>

/** `reads` gets the readings of exports and routes. The caller has read `defaults` and the protocol. */
export function avoidsHostAddress(service: string, tables: DialTables, defaults: ServiceDefaults | undefined, reads?: ReadSet): boolean {
  if (!isHttpLike(defaults?.protocol || tables.protocol(service).value)) return false
  const chosen = defaults?.meta?.[dialAddressMeta]
  return chosen ? chosen !== 'host' : !wasExportedEarlier(service, tables, reads)
}

/** True for an HTTP service that is dialled at the host's address only because it was shared before the upgrade. */
export function keepsEarlierAddress(service: string, tables: DialTables): boolean {
  return wasExportedEarlier(service, tables) && !chosenDialAddress(service, tables) && isHttpLike(tables.protocol(service).value)
}

export function chosenDialAddress(service: string, tables: DialTables): string | undefined {
  return tables.configEntry('service-defaults', service).value?.meta?.[dialAddressMeta]
}

function wasExportedEarlier(service: string, tables: DialTables, reads = new ReadSet()): boolean {
  const earlier = earlierExports(reads.read(tables.configEntry('exported-services', tables.partitionName)))
  return earlier.size > 0 && (earlier.has('*') || reads.read(namesLeadingTo(tables, service)).some(each => earlier.has(nameKey(each))))
}
