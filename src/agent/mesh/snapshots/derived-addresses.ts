/**
 * Virtual addresses for services that have none in this partition's catalog: services behind a terminating gateway (252.0.0.0/8), and
 * services of other partitions (253.0.0.0/8). An address is a hash of the name, so it can be used at once, even while the store is
 * unavailable. It is reserved at its first use. A name whose hash is reserved for another name gets an address from the catalog's sequence.
 */
import { hashText } from '../../../mesh/balance/hash.ts'
import { isAddressOfPorts, portsOf } from '../../../mesh/plan/named-ports.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { names, type UpstreamName } from '../../../mesh/snapshot/snapshot.ts'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { serviceAtMemberAddress } from '../../state/catalog/member-addresses.ts'
import { clusterNames } from './host-names.ts'
import { SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'

type WithTables = Pick<SnapshotContext, 'tables'>

function addressOf(name: UpstreamName): string {
  const hash = hashText(nameKey(names.of(name)))
  return `${name.partition === undefined ? 252 : 253}.${(hash >>> 16) & 255}.${(hash >>> 8) & 255}.${hash & 255}`
}

export function derivedAddress(name: UpstreamName, builder: SnapshotBuilder, context: SnapshotContext): string | undefined {
  if (name.peer !== '') return undefined
  const { reservations } = context.tables
  const reserved = builder.read(reservations.of(name))
  if (reserved) return reserved.address
  const address = addressOf(name)
  const candidates = namesWithHash(address, builder, context)
  if (!candidates.some(each => nameKey(names.of(each)) === nameKey(names.of(name)))) return undefined
  context.reserveAddress?.(name, address)
  return candidates.length === 1 && !builder.read(reservations.at(address)) ? address : undefined
}

/** Returns the service that has a virtual address, whether that is derived, a member's, that of its ports or from the catalog. */
export function ownerOfAddress(address: string, builder: SnapshotBuilder, context: WithTables): UpstreamName | undefined {
  const withPorts = isAddressOfPorts(address) && portsOf(address, clusterNames(builder, context.tables))
  if (withPorts) return names.parse(withPorts.name)
  const service = builder.read(serviceAtMemberAddress(context.tables, address))
  if (service !== undefined) return { service, peer: '' }
  return derivedOwner(address, builder, context) ?? builder.read(context.tables.virtualIpOwner(address))
}

export function unknownAddressText(address: string): string {
  return `${address} is not the virtual address of a service; look up the service's .virtual name again, or call that name`
}

export function derivedOwner(address: string, builder: SnapshotBuilder, context: WithTables): UpstreamName | undefined {
  const reserved = builder.read(context.tables.reservations.at(address))
  if (reserved) return reserved.isDerived && isCallable(reserved, builder, context) ? reserved : undefined
  const candidates = namesWithHash(address, builder, context)
  return candidates.length === 1 ? candidates[0] : undefined
}

function isCallable({ service, partition }: UpstreamName, builder: SnapshotBuilder, { tables }: WithTables): boolean {
  if (partition !== undefined) return builder.read(tables.foreign(partition).exports(service))
  return builder.read(tables.connectInstances(service)).length > 0
}

function namesWithHash(address: string, builder: SnapshotBuilder, context: WithTables): UpstreamName[] {
  if (!/^25[23]\./.test(address)) return []
  const { tables } = context
  const scan = new SnapshotBuilder()
  const partitions = address.startsWith('252.') ? [undefined] : [defaultPartition, ...scan.read(tables.partitions()).map(each => each.name)]
  const owners = [...new Set(partitions)].flatMap(partition => {
    const from = partition === undefined ? tables : tables.foreign(partition)
    const entries = (['service-defaults', 'service-resolver', 'service-router', 'service-splitter'] as const).flatMap(kind =>
      scan.read(from.configEntries(kind)),
    )
    return [...new Set([...scan.read(from.services()).keys(), ...entries.map(each => each.name)].map(nameKey))]
      .map(service => ({ service, peer: '', partition }))
      .filter(name => addressOf(name) === address && isCallable(name, scan, context))
  })
  // The snapshot depends on the whole catalog scan only if the address has no single owner. It is then searched again after each change.
  if (owners.length !== 1) builder.read(scan.finish())
  return owners
}
