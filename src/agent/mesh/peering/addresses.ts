/** Addresses of this cluster's peering servers, and the gateways through which it dials other clusters. */
import { lanAddress, wanAddress, type CheckServiceNode, type ServiceAddress } from '../../../mesh/catalog/service.ts'
import type { Reading, Tables } from '../../state/catalog/tables/tables.ts'
import { hostPort } from '../../../lib/net/address.ts'
import type { ServerRecord } from '../../nodes/servers/server-table.ts'
import type { Servers } from '../../nodes/servers/servers.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'

/** Limit of the address list, which is also the most that isthmus accepts as a dialer. */
const maxServers = 64
/**
 * If fewer servers than this are running, the address list also includes stopped ones. A peer that knows fewer addresses may lose contact
 * when all of those servers are replaced.
 */
const fewestServers = 3

export interface PeeringServersOptions {
  tables: Tables
  /** Returns host:port of this server's grpc_tls listener, as peers dial it. */
  addresses: () => string[]
  /** The servers that share the store; undefined for a single server with a local store. */
  servers?: Pick<Servers, 'own' | 'list' | 'leader'> | undefined
}

/** True when the `mesh` config entry sets PeerThroughMeshGateways. */
function throughGateways(tables: Tables): Reading<boolean> {
  const entry = tables.configEntry('mesh', 'mesh')
  return { ...entry, value: entry.value?.peering?.peerThroughMeshGateways === true }
}

/**
 * Returns the addresses that peers dial: one for each server, or the WAN addresses of the mesh gateways. The list is empty when peering
 * must go through gateways and none is registered. The servers, the setting and the gateways are always read from the default partition.
 */
export function serverAddresses(options: PeeringServersOptions): Reading<string[]> & { throughGateways: boolean } {
  const { tables } = options
  if (tables.partitionName === defaultPartition) return addressesInDefault(options)
  const found = addressesInDefault({ ...options, tables: tables.partition(defaultPartition)! })
  return { ...found, ...tables.foreign(defaultPartition).read(() => found) }
}

function addressesInDefault(options: PeeringServersOptions): Reading<string[]> & { throughGateways: boolean } {
  const { tables, addresses, servers } = options
  const flag = throughGateways(tables)
  if (!flag.value) {
    const registered = tables.instances('consul')
    const known = registered.value.flatMap(grpcAddress)
    const living = servers?.list()
    const value = living ? inOrder(living.value, known, options) : [...new Set([...addresses(), ...known])]
    return {
      value: value.slice(0, maxServers),
      index: Math.max(flag.index, registered.index, living?.index ?? 0),
      topics: [...flag.topics, ...registered.topics, ...(living?.topics ?? [])],
      throughGateways: false,
    }
  }
  const gateways = tables.gateways()
  return {
    value: unique(gateways.value.map(wanAddress)).slice(0, maxServers),
    index: Math.max(flag.index, gateways.index),
    topics: [...flag.topics, ...gateways.topics],
    throughGateways: true,
  }
}

/**
 * Orders the addresses of several servers for a dialer. A follower lists the leader first, because the dialer is looking for the leader.
 * The leader lists itself last: the dialer uses the list only after its stream has closed, which usually means that the leader is gone, and
 * Consul's dialer waits up to 64 s after an unresponsive address.
 */
function inOrder(living: readonly ServerRecord[], known: readonly string[], { addresses, servers }: PeeringServersOptions): string[] {
  const { own, leader } = servers!
  const others = living
    .filter(({ id, grpcTlsPort }) => id !== own.id && grpcTlsPort > 0)
    .toSorted((x, y) => Number(y.id === leader?.id) - Number(x.id === leader?.id))
  const found = new Set([...others.map(each => hostPort(each.wanAddress || each.address, each.grpcTlsPort)), ...addresses()])
  for (const address of known) if (found.size < fewestServers) found.add(address)
  return [...found]
}

/**
 * Peering address of another server of this cluster: the WAN address of its node, and the gRPC port from the meta of its `consul` instance.
 */
function grpcAddress({ node, service }: CheckServiceNode): string[] {
  const port = Number(service.meta?.['grpc_tls_port'] || service.meta?.['grpc_port'])
  return Number.isInteger(port) && port >= 1 && port <= 65_535 ? [hostPort(node.taggedAddresses?.['wan'] || node.address, port)] : []
}

/** LAN addresses of the local mesh gateways, which a dialer tries first when peering goes through gateways. */
export function localGatewayAddresses(own: Tables): string[] {
  const tables = own.partition(defaultPartition)!
  return throughGateways(tables).value ? unique(tables.gateways().value.map(lanAddress)) : []
}

function unique(addresses: ServiceAddress[]): string[] {
  return [...new Set(addresses.map(({ address, port }) => hostPort(address, port)))]
}
