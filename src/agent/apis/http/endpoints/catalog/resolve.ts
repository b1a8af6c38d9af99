/** GET /v1/isthmus/resolve. It resolves a host as a sidecar with the caller's token would, and so reveals no more than a snapshot. */
import { isIP } from 'node:net'
import { MeshError } from '../../../../../lib/errors.ts'
import { importedHosts } from '../../../../../mesh/authorization/imports.ts'
import { hostsOfService } from '../../../../../mesh/names/imported-hosts.ts'
import { hostOf, parseMeshName } from '../../../../../mesh/plan/mesh-names.ts'
import { portsOf } from '../../../../../mesh/plan/named-ports.ts'
import { names, type UpstreamName } from '../../../../../mesh/snapshot/snapshot.ts'
import { resolvedPorts, resolvePath, type ResolvedName } from '../../../../../wire/sharing/resolved-name.ts'
import { addressOfName } from '../../../../state/catalog/member-addresses.ts'
import { mayReadImported } from '../../../../state/catalog/tables/visible-tables.ts'
import { ownerOfAddress } from '../../../../mesh/snapshots/derived-addresses.ts'
import { clusterNames } from '../../../../mesh/snapshots/host-names.ts'
import { SnapshotBuilder, type SnapshotTables } from '../../../../mesh/snapshots/snapshot-builder.ts'
import { refusalOf } from '../../../../mesh/snapshots/subscribed-names.ts'
import { tokenTables } from '../../../../mesh/snapshots/token-tables.ts'
import { peerProtocol } from '../../../../mesh/snapshots/upstreams.ts'
import { badRequest } from '../../errors.ts'
import { permissions } from '../../needs.ts'
import { json } from '../../reply.ts'
import { type Call, route } from '../../route.ts'

function resolve({ agent, caller, query, unfiltered }: Call): ResolvedName {
  const host = query.get('host')
  if (host === '') throw badRequest('Missing query parameter "host": give a mesh name, an imported host name or a virtual address')
  const tables = tokenTables(unfiltered, { authorizer: caller.authorizer, topics: [], overlooks: caller.overlooks }, '')
  const hosts = importedHosts(tables.configEntries('imported-services').value)
  const builder = new SnapshotBuilder()
  const place = { datacenter: agent.config.datacenter, partition: tables.partitionName, ...clusterNames(builder, tables) }
  const name = isIP(host) === 0 ? parseMeshName(host, place) : ownerOfAddress(host, builder, { tables })
  if (name === undefined) throw new MeshError('not-found', `${host} is not the name or the virtual address of a service`)
  const listed = portsOf(names.of(name), place)
  const Ports = listed && resolvedPorts(listed)
  if (listed && name.peer !== '')
    return { Service: '', Peer: name.peer, Protocol: '', Name: listed.host, VirtualAddress: listed.addresses[0]!, Hosts: [], Ports }
  const address = name.partition === undefined ? addressOfName(tables, name.service, name.peer).value : undefined
  const problem = refusalOf(name, address !== undefined, builder, { tables })?.refusal?.text
  return {
    Service: name.service,
    Peer: name.peer,
    Partition: name.partition,
    Protocol: problem ? '' : protocolOf(name, tables),
    Name: hostOf(name),
    VirtualAddress: address ?? (problem ? undefined : tables.reservations.of(name).value?.address) ?? '',
    Hosts: hostsOfService(hosts, name),
    Ports,
    Problem: problem,
  }
}

function protocolOf({ service, peer, partition }: UpstreamName, tables: SnapshotTables): string {
  if (peer !== '') return peerProtocol(service, peer, tables)
  return (partition === undefined ? tables : tables.foreign(partition)).protocol(service).value
}

export const resolveRoute = route('GET', resolvePath, {
  scope: 'partition',
  needs: permissions((_, caller) =>
    mayReadImported(caller.authorizer)
      ? []
      : [
          { resource: 'service', access: 'read', of: 'all' },
          { resource: 'node', access: 'read', of: 'all' },
        ],
  ),
  takes: ['host'],
  what: 'returns the service behind a mesh name, an imported host name or a virtual address',
  handler: call => json(resolve(call)),
})
