/**
 * Keeps the setting that a public host of `isthmus up` depends on. Partners reach only that host's gateway, so its peerings disconnect
 * unless the mesh entry has `PeerThroughMeshGateways`.
 */
import { noAddress } from '../../../../lib/net/address.ts'
import { wanAddress } from '../../../../mesh/catalog/service.ts'
import { isHostOfUp } from '../../../../mesh/catalog/single-host.ts'
import { type ConfigEntry, type ConfigEntryKind, Mesh } from '../../../../mesh/config/config-entry.ts'
import { defaultPartition } from '../../../../mesh/names/partition-name.ts'
import type { Tables } from '../tables/tables.ts'

const peering = { peerThroughMeshGateways: true }

export const hostSettingsNote =
  'Peering.PeerThroughMeshGateways stays true, because partners reach a host of "isthmus up" only at its gateway'

/** Returns the entry with that setting, or the same object if it needs no change. */
export function withHostSettings(entry: ConfigEntry, tables: Tables): ConfigEntry {
  return entry.kind === 'mesh' && !entry.peering?.peerThroughMeshGateways && hasPublicHost(tables) ? { ...entry, peering } : entry
}

/** Returns the entry that a deletion leaves behind, if any. */
export function afterDeletion(kind: ConfigEntryKind, tables: Tables): Mesh | undefined {
  return kind === 'mesh' && hasPublicHost(tables) ? Mesh.parse({ kind, peering }) : undefined
}

function hasPublicHost(tables: Tables): boolean {
  if (tables.partitionName !== defaultPartition) return false
  return tables.gateways().value.some(each => isHostOfUp(each.node.meta) && wanAddress(each).address !== noAddress)
}
