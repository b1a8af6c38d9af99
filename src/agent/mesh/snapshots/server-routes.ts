/**
 * The routes of a mesh gateway for peering streams: to the servers of this cluster, and to those of its peers. The servers are in the default
 * partition, so its gateways carry the streams of all partitions.
 */
import { hostPort, splitHostPort } from '../../../lib/net/address.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { dialledServers, type StoredPeering } from '../../../mesh/peering/peering.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { names, type Endpoint } from '../../../mesh/snapshot/snapshot.ts'
import { isPeeringServerName, peeringServerName } from '../../../mesh/names/sni.ts'
import { lanEndpoints, maxEndpoints } from '../../state/catalog/endpoints.ts'
import { otherPartitions } from './partition-routes.ts'
import type { SnapshotBuilder, SnapshotContext } from './snapshot-builder.ts'

/** Maximum number of addresses that one partition adds to a route that several partitions use. */
const maxOfPartition = 8

interface PeerServers {
  peer: string
  endpoints: Endpoint[]
}

function carriesStreams(builder: SnapshotBuilder, { tables }: SnapshotContext): boolean {
  return (
    tables.partitionName === defaultPartition && builder.read(tables.configEntry('mesh', 'mesh'))?.peering?.peerThroughMeshGateways === true
  )
}

/** True if there are routes for the peerings of other partitions. */
export function carriesStreamsOfOthers(builder: SnapshotBuilder, context: SnapshotContext): boolean {
  return carriesStreams(builder, context) && serversOfPartitions(builder, context).size > 0
}

export function addServers(builder: SnapshotBuilder, context: SnapshotContext): void {
  if (!carriesStreams(builder, context)) return
  const { tables } = context
  const own = peeringServerName(context.datacenter, context.ca.trustDomain)
  builder.add('endpoints', own, lanEndpoints(builder.read(tables.instances('consul')).map(atGrpcTls)))
  builder.add('server', own, { sni: own, service: 'consul', peer: '', endpoints: own })
  const ofOthers = serversOfPartitions(builder, context)
  // The gateway refuses a server name with two routes, so no partition may claim the name of this cluster's servers.
  ofOthers.delete(own.toLowerCase())
  // The first route with a given name wins, so a peering of another partition cannot divert a peering of this one.
  for (const [sni, { peer, endpoints }] of [...serversByName(builder.read(tables.peerings())), ...ofOthers]) {
    builder.add('endpoints', sni, { endpoints })
    builder.add('peer-server', sni, { sni, service: 'consul', peer, endpoints: sni })
  }
}

/**
 * A peering token can name any server and any address. So partitions that dial the same server name get one route with the addresses of all
 * of them: a wrong address fails the dialer's certificate check, and the next attempt uses another.
 */
function serversOfPartitions(builder: SnapshotBuilder, context: SnapshotContext): Map<string, PeerServers> {
  const routes = new Map<string, PeerServers>()
  for (const partition of otherPartitions(builder, context)) {
    for (const [sni, { endpoints }] of serversByName(builder.read(context.tables.foreign(partition).read(each => each.peerings())))) {
      if (!isPeeringServerName(sni)) continue
      const route = routes.get(sni) ?? { peer: names.partitionSource(partition), endpoints: [] }
      const added = endpoints.slice(0, maxOfPartition).filter(({ id }) => !route.endpoints.some(each => each.id === id))
      routes.set(sni, { ...route, endpoints: [...route.endpoints, ...added] })
    }
  }
  return routes
}

/**
 * If two peerings have the same server name, the one written last determines the address. A peering whose token is being redeemed takes
 * precedence.
 */
function serversByName(peerings: readonly StoredPeering[]): Map<string, PeerServers> {
  const latest = peerings.toSorted((a, b) => b.modifyIndex - a.modifyIndex)
  const rows = [
    ...latest.flatMap(({ name, exchanging }) => (exchanging ? [{ name, servers: exchanging }] : [])),
    ...latest.filter(each => each.state !== 'TERMINATED').map(each => ({ name: each.name, servers: dialledServers(each) })),
  ]
  const routes = new Map<string, PeerServers>()
  for (const { name, servers } of rows) {
    const sni = servers.serverName.toLowerCase()
    const places = servers.addresses.flatMap(text => splitHostPort(text) ?? []).slice(0, maxEndpoints)
    const endpoints = places.map(({ host, port }) => {
      const address = host || 'localhost'
      return { id: hostPort(address, port), address, port, weight: 1, healthy: true }
    })
    if (sni !== '' && endpoints.length > 0 && !routes.has(sni)) routes.set(sni, { peer: name, endpoints })
  }
  return routes
}

/** A server's `consul` instance has its RPC port; the gRPC TLS port is in the meta. */
function atGrpcTls(server: CheckServiceNode): CheckServiceNode {
  return { ...server, service: { ...server.service, port: Number(server.service.meta?.['grpc_tls_port']) || 0 } }
}
