/** GET /v1/agent/members: lists the servers and client agents in the format of Consul's gossip members. */
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { defaultPartition } from '../../../../../mesh/names/partition-name.ts'
import { Member } from '../../../../../wire/api/agent.ts'
import { badRequest } from '../../errors.ts'
import { applyFilter } from '../../filter.ts'
import { consulVersion, type AgentFacts } from '../../parts.ts'
import { LazyList } from '../../json-text.ts'
import { json } from '../../reply.ts'
import type { Call, CommonCall } from '../../route.ts'
import { portOf, serverPort } from './status.ts'

const protocol = { protocolMin: 1, protocolMax: 5, protocolCur: 2, delegateMin: 2, delegateMax: 5, delegateCur: 4 }
const versions = { vsn: '2', vsn_max: '3', vsn_min: '2' }
/** Serf's numbers for the states of a member. */
const memberStatus = { alive: 1, left: 3, failed: 4 }

interface JoinedMember {
  id: string
  name: string
  address: string
  state: keyof typeof memberStatus
}

/** A server's name in the form of Consul's WAN pool: `node.datacenter`. */
const wanName = (call: Call, name: string) => `${name}.${call.agent.config.datacenter}`

export function ownMember(call: Call, wan = false): Member {
  const { config } = call.agent
  const { grpc, grpcTls } = config.ports
  const { nodeId: id, nodeName: name, advertiseAddr: address } = config
  return serverMember(call, { id, name, address, state: 'alive' }, { port: serverPort(call), grpc, grpcTls, wan })
}

/** The member record of another server that shares the store. A server that has stopped gets port 0. */
function otherServer(call: Call, member: JoinedMember, wan = false): Member {
  const record = call.agent.servers.list().value.find(({ id }) => id === member.id)
  const grpcTls = record?.grpcTlsPort || undefined
  const state = record || member.state !== 'alive' ? member.state : 'failed'
  return serverMember(call, { ...member, state }, { port: record ? portOf(record) : 0, grpcTls, wan })
}

function serverMember(
  call: Call,
  { id, name, address, state }: JoinedMember,
  { port, grpc, grpcTls, wan }: { port: number; grpc?: number | undefined; grpcTls?: number | undefined; wan: boolean },
): Member {
  const { agent } = call
  return {
    name: wan ? wanName(call, name) : name,
    addr: address,
    port,
    tags: {
      acls: agent.acl.mode === 'off' ? '0' : '1',
      ...(agent.servers.isAlone && { bootstrap: '1' }),
      build: `${consulVersion}:`,
      dc: agent.config.datacenter,
      ft_fs: '1',
      ft_si: '1',
      ...(grpc !== undefined && { grpc_port: String(grpc) }),
      ...(grpcTls !== undefined && { grpc_tls_port: String(grpcTls) }),
      id,
      port: String(port),
      raft_vsn: '3',
      role: 'consul',
      segment: '',
      ...versions,
      // A single Consul server omits this tag in the WAN list.
      ...(!(wan && agent.servers.isAlone) && { wan_join_port: String(port) }),
    },
    status: memberStatus[state],
    ...protocol,
  }
}

export function clientMember({ agent }: CommonCall): Member {
  const { nodeId: id, nodeName: name, advertiseAddr: address } = agent.config
  return joinedMember({ id, name, address, state: 'alive' }, agent.config)
}

/** The member record of a client agent. Its port is 0, because other agents do not connect to it. */
function joinedMember({ id, name, address, state }: JoinedMember, { datacenter, partition }: AgentFacts): Member {
  return {
    name,
    addr: address,
    port: 0,
    tags: {
      ...(partition !== defaultPartition && { ap: partition }),
      build: `${consulVersion}:`,
      dc: datacenter,
      id,
      role: 'node',
      segment: '',
      ...versions,
    },
    status: memberStatus[state],
    ...protocol,
  }
}

export async function members(call: Call) {
  const wan = call.query.has('wan')
  const segment = call.query.get('segment')
  if (wan && segment !== '' && segment !== '_all') throw badRequest('Cannot provide a segment with wan=true')
  if (segment !== '' && segment !== '_all')
    throw new MeshError(
      'invalid',
      'Network segments are not supported in this version of Consul; isthmus has no segments: leave ?segment= out',
    )
  const { roster, config } = call.agent
  const others = roster.list().filter(each => !wan || each.isServer)
  const all = [
    // Servers are nodes of the default partition.
    ...(config.partition === defaultPartition ? [{ node: config.nodeName, member: ownMember(call, wan) }] : []),
    ...others.map(each => ({
      node: each.name,
      member: each.isServer ? otherServer(call, each, wan) : joinedMember(each, config),
    })),
  ]
  const visible = call.caller.only(all, ({ node }) => call.caller.may('node', 'read', node)).map(({ member }) => member)
  return json(new LazyList(await applyFilter(call.query, Member, visible), member => encode(Member, member)))
}
