/**
 * /v1/operator: the servers and usage counts. isthmus has no Raft, so the Raft endpoints describe the servers that share a store, or the
 * single server.
 */
import { multiError, MeshError } from '../../../../../lib/errors.ts'
import { defaultPartition } from '../../../../../mesh/names/partition-name.ts'
import { isTypical } from '../../../../../mesh/catalog/service.ts'
import { readTogether, type ReadSet } from '../../../../state/catalog/tables/read-set.ts'
import type { Tables } from '../../../../state/catalog/tables/tables.ts'
import { serversTopic } from '../../../../nodes/servers/server-table.ts'
import { noLeader } from '../../other-servers.ts'
import { readHeaders } from '../../catalog-reads.ts'
import { blockingRead } from '../../blocking.ts'
import { badRequest } from '../../errors.ts'
import { json, type RawReply } from '../../reply.ts'
import { type Route, route, type ServerCall } from '../../route.ts'
import { autopilotRoutes, serverStates } from './autopilot.ts'
import { addressOf } from './status.ts'
import { queryMeta } from '../kv/txn.ts'
import { permission } from '../../needs.ts'

async function raftConfiguration(call: ServerCall) {
  const { servers } = call.agent
  const states = await serverStates(call.agent)
  const { leader } = servers
  const list = servers.list().value.map(server => ({
    ID: server.id,
    Node: server.node,
    Address: addressOf(call, server),
    Leader: server.id === leader?.id,
    ProtocolVersion: '3',
    Voter: true,
    LastIndex: states.get(server.id)?.revision ?? 0,
  }))
  return json({ Servers: list, Index: 0 })
}

function removePeer(call: ServerCall): RawReply {
  const [id, address] = [call.query.get('id'), call.query.get('address')]
  if (id === '' && address === '') {
    throw badRequest("Must specify either ?id with the server's ID or ?address with IP:port of peer to remove")
  }
  if (id !== '' && address !== '') throw badRequest('Must specify only one of ?id or ?address')
  const { servers } = call.agent
  const found = servers.list().value.find(each => each.id === id || addressOf(call, each) === address)
  if (found && servers.isAlone) throw new MeshError('invalid', 'this agent is the only server; it cannot be removed')
  if (found) {
    throw new MeshError('invalid', `the server ${found.node} is running; stop it, and it leaves by itself: isthmus leave`)
  }
  const [what, value] = id === '' ? ['address', address] : ['id', id]
  throw new MeshError('invalid', `${what} ${JSON.stringify(value)} was not found in the Raft configuration`)
}

/** Transfers leadership. Responds once the other server is the leader, or after `transferMs`. */
async function transferLeader(call: ServerCall) {
  const { servers } = call.agent
  const id = call.query.get('id')
  const others = servers.list().value.filter(each => each.id !== servers.own.id)
  if (others.length === 0) throw new MeshError('invalid', 'cannot find peer')
  const next = id === '' ? others[0] : servers.list().value.find(each => each.id === id)
  if (!next) throw new MeshError('invalid', `Could not find address for server id ${id}`)
  if (next.id === servers.own.id) throw new MeshError('invalid', 'cannot transfer leadership to itself')
  if (!(await servers.handOver(next.id))) throw noLeader()
  const { revision } = call.unfiltered
  await call.unfiltered.waitFor([serversTopic], revision, transferMs, call.signal)
  return json({ Success: true })
}

const transferMs = 3000

/** Always refused: there is no gossip, so there are no encryption keys. */
function keyring(call: ServerCall): RawReply {
  const { nodeName, datacenter } = call.agent.config
  throw new MeshError(
    'invalid',
    multiError([
      'WAN error: 1/1 nodes reported failure',
      `${nodeName}.${datacenter}: Keyring is empty (encryption not enabled)`,
      `${datacenter} (LAN) error: 1/1 nodes reported failure`,
      `${nodeName}: Keyring is empty (encryption not enabled)`,
    ]),
  )
}

const gatewayKinds = ['api-gateway', 'connect-native', 'connect-proxy', 'ingress-gateway', 'mesh-gateway', 'terminating-gateway'] as const

/** The tables of all partitions. Adds their nodes and services to `reads`. */
function allPartitions(ofDefault: Tables, reads: ReadSet): Tables[] {
  reads.read(ofDefault.nodes())
  reads.read(ofDefault.services())
  const others = reads.read(ofDefault.partitions()).flatMap(({ name }) => {
    if (name === defaultPartition) return []
    reads.read(ofDefault.foreign(name).read(tables => tables.nodes()))
    reads.read(ofDefault.foreign(name).services())
    return ofDefault.partition(name) ?? []
  })
  return [ofDefault, ...others]
}

async function usage(call: ServerCall) {
  const { config } = call.agent
  const reading = await blockingRead(call, () => readTogether(reads => allPartitions(call.unfiltered, reads)))
  const all = reading.value
  const instances = all.flatMap(tables =>
    [...tables.services().value.keys()].flatMap(name => tables.instances(name).value.map(each => each.service)),
  )
  const kinds = Object.fromEntries(
    gatewayKinds.map(kind => [
      kind,
      instances.filter(({ kind: own, connect }) => (kind === 'connect-native' ? connect.native === true : own === kind)).length,
    ]),
  )
  const own = {
    Services: all.reduce((sum, tables) => sum + tables.services().value.size, 0),
    ServiceInstances: instances.length,
    ConnectServiceInstances: kinds,
    BillableServiceInstances: instances.filter(({ kind, service }) => isTypical(kind) && service !== 'consul').length,
    Nodes: all.reduce((sum, tables) => sum + tables.nodes().value.length, 0),
  }
  return json({ Usage: { [config.datacenter]: own }, ...queryMeta(call.read.consistency, reading.index) }, readHeaders(call, reading))
}

export const operatorRoutes: Route[] = [
  route('GET', '/v1/operator/raft/configuration', {
    needs: permission('operator', 'read'),
    what: 'lists the servers',
    handler: raftConfiguration,
  }),
  route('DELETE', '/v1/operator/raft/peer', {
    needs: permission('operator', 'write'),
    takes: ['id', 'address'],
    what: 'always refused: a server that was stopped leaves by itself',
    handler: removePeer,
  }),
  route('POST', '/v1/operator/raft/transfer-leader', {
    needs: permission('operator', 'write'),
    takes: ['id'],
    atLeader: true,
    what: 'transfers leadership to another server, or to the one with this id',
    handler: transferLeader,
  }),
  ...autopilotRoutes,
  ...(['GET', 'POST', 'PUT', 'DELETE'] as const).map(method =>
    route(method, '/v1/operator/keyring', {
      needs: permission('keyring', method === 'GET' ? 'read' : 'write'),
      what: 'always refused: there is no gossip and no keyring',
      handler: keyring,
    }),
  ),
  route('GET', '/v1/operator/usage', {
    needs: permission('operator', 'read'),
    takes: ['index', 'wait'],
    what: 'counts the services, instances and nodes of all partitions',
    handler: usage,
  }),
]
