/**
 * Virtual addresses for services that have none in this partition's catalog: services behind a terminating gateway (252.0.0.0/8), and
 * services of other partitions (253.0.0.0/8). The addresses are hashes of the name, so all processes agree without any state. An address
 * that two names share belongs to neither.
 */
import { hashText } from '../../mesh/balance/hash.ts'
import { defaultPartition } from '../../mesh/names/partition-name.ts'
import { names, type UpstreamName } from '../../mesh/snapshot/snapshot.ts'
import { nameKey } from '../../mesh/names/service-name.ts'
import { SnapshotBuilder, type SnapshotContext } from './snapshot-builder.ts'

function addressOf(name: UpstreamName): string {
  const hash = hashText(nameKey(names.of(name)))
  return `${name.partition === undefined ? 252 : 253}.${(hash >>> 16) & 255}.${(hash >>> 8) & 255}.${hash & 255}`
}

export function derivedAddress(name: UpstreamName, builder: SnapshotBuilder, context: SnapshotContext): string | undefined {
  const address = addressOf(name)
  const owner = derivedOwner(address, builder, context)
  return owner && nameKey(names.of(owner)) === nameKey(names.of(name)) ? address : undefined
}

export function derivedOwner(address: string, builder: SnapshotBuilder, { tables }: SnapshotContext): UpstreamName | undefined {
  if (!/^25[23]\./.test(address)) return undefined
  const scan = new SnapshotBuilder()
  const partitions = address.startsWith('252.') ? [undefined] : [defaultPartition, ...scan.read(tables.partitions()).map(each => each.name)]
  const owners = [...new Set(partitions)].flatMap(partition => {
    const foreign = partition === undefined ? undefined : tables.foreign(partition)
    const from = foreign ?? tables
    const entries = (['service-defaults', 'service-resolver', 'service-router', 'service-splitter'] as const).flatMap(kind =>
      scan.read(from.configEntries(kind)),
    )
    const isCallable = (service: string) =>
      foreign ? scan.read(foreign.exports(service)) : scan.read(tables.connectInstances(service)).length > 0
    return [...new Set([...scan.read(from.services()).keys(), ...entries.map(each => each.name)].map(nameKey))]
      .map(service => ({ service, peer: '', partition }))
      .filter(name => addressOf(name) === address && isCallable(name.service))
  })
  if (owners.length === 1) return owners[0]
  // The snapshot depends on the whole catalog scan only if the address has no single owner. It is then searched again after each change.
  builder.read(scan.finish())
  return undefined
}
