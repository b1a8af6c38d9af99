/** /v1/operator/autopilot: the health of the servers, and how many of them may fail. */
import { encode } from '../../../../../lib/shape.ts'
import { AutopilotSettings } from '../../../../nodes/servers/autopilot.ts'
import { ServerRecord } from '../../../../nodes/servers/server-table.ts'
import type { StoreMember } from '../../../../nodes/servers/servers.ts'
import { ServerState, serverApi } from '../../../../../wire/cluster/server-link.ts'
import type { Tables } from '../../../../state/catalog/tables/tables.ts'
import { cutOffMs } from '../../../../state/catalog/tables/table-feed.ts'
import { permission } from '../../needs.ts'
import { type ServerParts, consulVersion } from '../../parts.ts'
import { json } from '../../reply.ts'
import { decodeBody, uintParam } from '../../request.ts'
import { type Route, route, type ServerCall } from '../../route.ts'
import { addressOf } from './status.ts'

function read(call: ServerCall) {
  return json(encode(AutopilotSettings, call.agent.autopilot.read()))
}

async function write(call: ServerCall) {
  const cas = uintParam(call.query, 'cas')
  const settings = decodeBody(call.body, AutopilotSettings, { prefix: 'Error parsing autopilot config' })
  return json(await call.agent.autopilot.write(settings, cas))
}

interface ClusterHealth {
  isHealthy: boolean
  /** How many more servers, or members of their store, can fail without an outage. */
  failureTolerance: number
  servers: { server: ServerRecord; isAlive: boolean; isHealthy: boolean; isLeader: boolean; lastContact: string; lastIndex: number }[]
  storeMembers: StoreMember[] | undefined
}

export type HealthParts = Pick<ServerParts, 'servers' | 'others' | 'roster'> & { tables: Pick<Tables, 'revision'> }

/** Returns the state that each server reports of itself, by server ID. */
export async function serverStates({ servers, others, tables }: HealthParts): Promise<Map<string, ServerState>> {
  const states = (await others?.ask(serverApi.state, ServerState)) ?? new Map<string, ServerState>()
  return states.set(servers.own.id, {
    lagMs: servers.lagMs,
    revision: tables.revision,
    reachesLeader: others?.leaderProblem() === undefined,
  })
}

/**
 * Computes the autopilot health. The cluster works while one server and a majority of the store's members work. A lost server counts as
 * unhealthy until it returns or has left permanently.
 */
export async function clusterHealth(agent: HealthParts): Promise<ClusterHealth> {
  const { servers, roster } = agent
  const { leader } = servers
  const [storeMembers, states] = await Promise.all([servers.storeMembers(), serverStates(agent)])
  const living = servers.list().value.map(server => {
    const isLeader = server.id === leader?.id
    const state = states.get(server.id)
    return {
      server,
      isAlive: true,
      // A server that does not answer is unhealthy, because requests forwarded to it as leader would fail, too.
      isHealthy: state !== undefined && state.lagMs < cutOffMs && state.reachesLeader,
      isLeader,
      // LastContact is the time since contact with the leader, so it is 0 for the leader itself.
      lastContact: isLeader || !state ? '0s' : `${Math.round(state.lagMs)}ms`,
      lastIndex: state?.revision ?? 0,
    }
  })
  const lost = roster
    .list()
    .filter(({ id, state, isServer }) => isServer && state !== 'left' && !servers.isAlive(id))
    .map(({ id, name, address, changedAt }) => ({
      server: ServerRecord.parse({ id, node: name, address, startedAt: changedAt }),
      isAlive: false,
      isHealthy: false,
      isLeader: false,
      lastContact: '0s',
      lastIndex: 0,
    }))
  const list = [...living, ...lost]
  // The cluster accepts no writes without a leader, or with a full etcd.
  const takesWrites = leader !== undefined && storeMembers?.some(each => each.problem !== undefined) !== true
  const healthy = list.filter(each => each.isHealthy).length
  const healthyMembers = storeMembers?.filter(each => each.isHealthy).length ?? 0
  const voters = storeMembers?.filter(each => each.stray !== 'unlisted')
  const spareMembers = voters ? healthyMembers - (Math.floor(voters.length / 2) + 1) : Number.POSITIVE_INFINITY
  return {
    isHealthy: takesWrites && healthy === list.length && healthyMembers === (storeMembers?.length ?? 0),
    failureTolerance: takesWrites ? Math.max(0, Math.min(healthy - 1, spareMembers)) : 0,
    servers: list,
    storeMembers,
  }
}

async function health(call: ServerCall) {
  const { isHealthy, failureTolerance, servers } = await clusterHealth(call.agent)
  const list = servers.map(({ server, isAlive, isHealthy, isLeader, lastContact, lastIndex }) => ({
    ID: server.id,
    Name: server.node,
    Address: addressOf(call, server),
    SerfStatus: isAlive ? 'alive' : 'failed',
    Version: consulVersion,
    Leader: isLeader,
    LastContact: lastContact,
    LastTerm: 2,
    LastIndex: lastIndex,
    Healthy: isHealthy,
    Voter: true,
    StableSince: `${stableSince(call, server).slice(0, 19)}Z`,
  }))
  return json({ Healthy: isHealthy, FailureTolerance: failureTolerance, Servers: list })
}

async function state(call: ServerCall) {
  const { isHealthy, failureTolerance, servers, storeMembers } = await clusterHealth(call.agent)
  const list = servers.map(({ server, isAlive, isHealthy, isLeader, lastContact, lastIndex }) => ({
    ID: server.id,
    Name: server.node,
    Address: addressOf(call, server),
    NodeStatus: isAlive ? 'alive' : 'failed',
    Version: consulVersion,
    LastContact: lastContact,
    LastTerm: 2,
    LastIndex: lastIndex,
    Healthy: isHealthy,
    StableSince: stableSince(call, server),
    ReadReplica: false,
    Status: isLeader ? 'leader' : 'voter',
    Meta: { 'consul-network-segment': '', 'consul-version': consulVersion, ...server.meta },
    NodeType: 'voter',
  }))
  return json({
    Healthy: isHealthy,
    FailureTolerance: failureTolerance,
    OptimisticFailureTolerance: failureTolerance,
    Servers: Object.fromEntries(list.map(each => [each.ID, each])),
    Leader: servers.find(each => each.isLeader)?.server.id ?? '',
    Voters: list.map(each => each.ID),
    ...(storeMembers && {
      StoreMembers: storeMembers.map(({ name, address, isHealthy, problem, stray }) => ({
        Name: name,
        Address: address,
        Healthy: isHealthy,
        ...(stray && { Problem: 'it belongs to another cluster of etcd' }),
        ...(problem && { Problem: problem }),
      })),
    }),
  })
}

function stableSince({ agent }: ServerCall, { startedAt }: ServerRecord): string {
  return agent.servers.isAlone ? agent.config.startedAt : new Date(startedAt).toISOString()
}

export const autopilotRoutes: Route[] = [
  route('GET', '/v1/operator/autopilot/configuration', {
    needs: permission('operator', 'read'),
    what: 'returns the autopilot settings, which have no effect',
    handler: read,
  }),
  route('PUT', '/v1/operator/autopilot/configuration', {
    needs: permission('operator', 'write'),
    takes: ['cas'],
    body: AutopilotSettings,
    what: 'writes the autopilot settings, which have no effect; ?cas=',
    handler: write,
  }),
  route('GET', '/v1/operator/autopilot/health', {
    needs: permission('operator', 'read'),
    what: 'returns the health of the servers',
    handler: health,
  }),
  route('GET', '/v1/operator/autopilot/state', {
    needs: permission('operator', 'read'),
    what: 'returns the state of the servers',
    handler: state,
  }),
]
