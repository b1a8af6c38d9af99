/** /v1/status: the leader and the servers. */
import { hostPort } from '../../../../../lib/net/address.ts'
import type { ServerRecord } from '../../../../nodes/servers/server-table.ts'
import { cutOffMs } from '../../../../state/catalog/tables/table-feed.ts'
import { json } from '../../reply.ts'
import { type Call, type Route, route, type CommonCall } from '../../route.ts'
import { needsNothing } from '../../needs.ts'
import { internalApi } from '../../../../../wire/proxies/internal-api.ts'

type Asked = Pick<Call, 'agent'>

/**
 * The port at which other machines reach this server: that of the gRPC server, or 0 without one. Consul reports its Raft or gossip port here;
 * isthmus has neither.
 */
export function serverPort({ agent }: Pick<CommonCall, 'agent'>): number {
  const { servers } = agent
  if (servers && !servers.isAlone) return portOf(servers.own)
  const { grpcTls, grpc } = agent.config.ports
  return grpcTls ?? grpc ?? 0
}

/** The port of a server in a multi-server cluster. It falls back to `nodePort`, on which servers always listen for each other. */
export function portOf({ grpcTlsPort, nodePort }: ServerRecord): number {
  return grpcTlsPort || nodePort
}

export function serverAddress(call: Pick<CommonCall, 'agent'>): string {
  return hostPort(call.agent.config.advertiseAddr, serverPort(call))
}

/** The address of one of several servers. */
export function addressOf(call: Asked, server: ServerRecord): string {
  return call.agent.servers.isAlone ? serverAddress(call) : hostPort(server.address, portOf(server))
}

/** The leader's address. As in Consul, it is empty while there is no leader or this server is cut off. */
export function leaderAddress(call: Asked): string {
  const { leader, lagMs } = call.agent.servers
  return leader && lagMs < cutOffMs ? addressOf(call, leader) : ''
}

export const statusRoutes: Route[] = [
  route('GET', '/v1/status/leader', {
    mayLag: true,
    needs: needsNothing('clients ask for the leader before they have a token'),
    what: 'returns the address of the leader',
    handler: call => json(leaderAddress(call)),
  }),
  route('GET', '/v1/status/peers', {
    mayLag: true,
    needs: needsNothing('clients ask for the leader before they have a token'),
    what: 'lists the addresses of the servers',
    handler: call => json(call.agent.servers.list().value.map(each => addressOf(call, each))),
  }),
  route('GET', internalApi.dataFormat, {
    scope: 'partition',
    mayLag: true,
    needs: needsNothing('it tells no more than the version of the agent'),
    what: 'returns the lowest data format among the servers',
    handler: call => json(Math.min(...call.agent.servers.list().value.map(each => each.dataFormat))),
  }),
]
