/** Decides at which address the proxies dial a service's app (mesh/catalog/dial-address.ts). */
import { earlierExports } from '../../../../mesh/sharing/earlier-exports.ts'
import { dialAddressMeta } from '../../../../mesh/catalog/dial-address.ts'
import type { ServiceDefaults } from '../../../../mesh/config/config-entry.ts'
import { isHttpLike } from '../../../../mesh/config/protocol.ts'
import { nameKey } from '../../../../mesh/names/service-name.ts'
import type { Tables } from '../tables/tables.ts'
import { namesLeadingTo } from './chains.ts'

export type DialTables = Pick<Tables, 'configEntry' | 'configEntries' | 'partitionName' | 'protocol'>

/** Pass `defaults` if they differ from the stored ones. */
export function avoidsHostAddress(service: string, tables: DialTables, defaults?: ServiceDefaults): boolean {
  if (!isHttpLike(defaults?.protocol || tables.protocol(service).value)) return false
  const chosen = chosenDialAddress(service, tables, defaults)
  return chosen ? chosen !== 'host' : !wasExportedEarlier(service, tables)
}

/** True for an HTTP service that is dialled at the host's address only because it was shared before the upgrade. */
export function keepsEarlierAddress(service: string, tables: DialTables): boolean {
  return wasExportedEarlier(service, tables) && !chosenDialAddress(service, tables) && isHttpLike(tables.protocol(service).value)
}

export function chosenDialAddress(service: string, tables: DialTables, defaults?: ServiceDefaults): string | undefined {
  return (defaults ?? tables.configEntry('service-defaults', service).value)?.meta?.[dialAddressMeta]
}

function wasExportedEarlier(service: string, tables: DialTables): boolean {
  const earlier = earlierExports(tables.configEntry('exported-services', tables.partitionName).value)
  return earlier.size > 0 && (earlier.has('*') || namesLeadingTo(tables, service).value.some(each => earlier.has(nameKey(each))))
}
