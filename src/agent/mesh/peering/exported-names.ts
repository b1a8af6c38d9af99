/**
 * The services that a peer may see: names given by exported-services, and for `*` every ordinary service, every name with a discovery
 * chain, and the mesh services that are still configured after their last instance has gone.
 */
import { sourcesFrom } from '../../../mesh/authorization/effective-access.ts'
import { isSameName, sidecarSuffix } from '../../../mesh/names/service-name.ts'
import { isTypical, type CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { chainNames } from '../../state/catalog/entries/chains.ts'
import { distinctNames } from '../../state/catalog/name-owner.ts'
import type { Reading, Tables } from '../../state/catalog/tables/tables.ts'

/** The service of the servers themselves is never exported. */
export const neverExported = 'consul'

/** Ordinary instances only. Proxies and gateways are never exported as such. */
export function exportable(name: string, instances: readonly CheckServiceNode[]): CheckServiceNode[] {
  return name.endsWith(sidecarSuffix) ? [] : instances.filter(instance => isTypical(instance.service.kind))
}

/** Every peer's digest searches the consumers, which may name a thousand peers. */
const consumingPeers = new WeakMap<object, ReadonlySet<string | undefined>>()

function peersIn(consumers: readonly { peer?: string | undefined }[]): ReadonlySet<string | undefined> {
  if (!consumingPeers.has(consumers)) consumingPeers.set(consumers, new Set(consumers.map(each => each.peer)))
  return consumingPeers.get(consumers)!
}

/** Sorted service names: those listed by name, registered or not, and for `*` all ordinary ones. `note` receives every table reading. */
export function exportedNames(
  tables: Tables,
  /** The peer's name, or undefined for the services that are exported to any consumer. */
  peer: string | undefined,
  note: <T>(reading: Reading<T>) => T,
  isOrdinary: (name: string) => boolean,
): string[] {
  const entry = note(peer === undefined ? tables.configEntry('exported-services', tables.partitionName) : tables.exportsFor(peer))
  const rows = entry?.services.filter(each => peer === undefined || peersIn(each.consumers).has(peer)) ?? []
  const names = new Set<string>()
  for (const { name } of rows) {
    if (name !== '*') names.add(name)
    else {
      for (const each of note(tables.services()).keys()) if (each !== neverExported && isOrdinary(each)) names.add(each)
      for (const each of note(chainNames(tables))) names.add(each)
      if (peer !== undefined) for (const each of configuredNames(tables, peer, note)) names.add(each)
    }
  }
  const distinct = distinctNames(names, each => note(tables.connectInstances(each)))
  return distinct.filter(each => !isSameName(each, neverExported)).toSorted()
}

/**
 * Returns the services that have been in the mesh, and have service-defaults or an intention that allows the peer. They stay exported
 * without instances, so that the peer sees them as down. Deleting those entries retires a service.
 */
function configuredNames(tables: Tables, peer: string, note: <T>(reading: Reading<T>) => T): string[] {
  const shared = note(tables.intentionsFor(peer)).filter(entry => sourcesFrom(entry, { peer }).some(each => each.action !== 'deny'))
  const entries = [...note(tables.configEntries('service-defaults')), ...shared]
  return entries.map(each => each.name).filter(name => note(tables.virtualIp(name)) !== undefined)
}
