/** /v1/agent: information about this agent. Responses contain no secrets. */
import { arch, cpus, platform } from 'node:os'
import { plainText } from '../../../../../lib/text/advice.ts'
import { badRequest } from '../../errors.ts'
import { partitionMember } from './agent-service.ts'
import { clientMember, members, ownMember } from '../operator/members.ts'
import { metrics, metricsStream } from './metrics.ts'
import { consulVersion } from '../../parts.ts'
import { empty, json, type RawReply } from '../../reply.ts'
import { parseBool, type Query } from '../../request.ts'
import { type Route, route, type LocalCall, isAtServer, type ServerCall } from '../../route.ts'
import { encode } from '../../../../../lib/shape.ts'
import { type AgentProblem, agentProblemsPath, notifyTestPath } from '../../../../../wire/views/status.ts'
import type { HookFailure } from '../../../../../wire/cluster/notified-problems.ts'
import { hookProblem } from '../../../../operations/diagnostics/notified-problems.ts'
import { Member, type AgentSelf } from '../../../../../wire/api/agent.ts'
import { dnsProblem } from '../../../../operations/diagnostics/dns-problem.ts'
import { ownCoordinate } from '../catalog/coordinate.ts'
import { addressOf, leaderAddress, serverAddress, serverPort } from '../operator/status.ts'
import { filtered, needsNothing, ownNode, permission } from '../../needs.ts'

/** Consul's placeholder for an unknown build date. */
const buildDate = '1970-01-01T00:00:01Z'
function self(call: LocalCall) {
  const { config, localAgent } = call.agent
  const { isServer } = config
  const ports = config.ports
  const checks = [...localAgent.checks().values()]
  // `consul connect envoy` prefers the TLS port, but a server's TLS port serves Envoys only while ACLs deny by default. So a server hides
  // its TLS port if it has a plaintext port.
  const grpc = { Plaintext: ports.grpc ?? -1, TLS: ports.grpc === undefined || !isServer ? (ports.grpcTls ?? -1) : -1 }
  const hasGrpc = ports.grpc !== undefined || ports.grpcTls !== undefined
  return json({
    Config: {
      Datacenter: config.datacenter,
      PrimaryDatacenter: config.datacenter,
      NodeName: config.nodeName,
      NodeID: config.nodeId,
      ...partitionMember(config),
      Revision: '',
      Server: isServer,
      Version: consulVersion,
      BuildDate: buildDate,
    },
    DebugConfig: debugConfig(call),
    Coord: ownCoordinate(call),
    Member: encode(Member, isAtServer(call) ? ownMember(call) : clientMember(call)),
    Stats: {
      agent: {
        check_monitors: String(checks.filter(check => check.type !== 'ttl' && check.type !== '').length),
        check_ttls: String(checks.filter(check => check.type === 'ttl').length),
        checks: String(checks.length),
        services: String(localAgent.services().size),
      },
      build: { prerelease: '', revision: '', version: consulVersion, version_metadata: `isthmus ${config.version}` },
      runtime: { arch: arch(), cpu_count: String(cpus().length), os: platform(), version: `node ${process.version}` },
      ...(isAtServer(call) ? serverStats(call) : clientStats(call)),
    },
    Meta: { 'consul-network-segment': '', 'consul-version': consulVersion, ...config.nodeMeta },
    ...(hasGrpc
      ? {
          xDS: {
            SupportedProxies: { envoy: ['1.26.6', '1.25.11', '1.24.12', '1.23.12'] },
            Port: ports.grpc ?? ports.grpcTls,
            Ports: grpc,
          },
        }
      : {}),
  })
}

function serverStats(call: ServerCall): AgentSelf['Stats'] {
  const { acl, tables, roster, servers } = call.agent
  const list = servers.list().value
  const configuration = list.map(each => `{Suffrage:Voter ID:${each.id} Address:${addressOf(call, each)}}`).join(' ')
  return {
    consul: {
      acl: acl.mode === 'off' ? 'disabled' : 'enabled',
      bootstrap: String(servers.isAlone),
      known_datacenters: '1',
      leader: String(servers.isLeading),
      leader_addr: leaderAddress(call),
      server: 'true',
    },
    raft: {
      applied_index: String(tables.revision),
      commit_index: String(tables.revision),
      num_peers: String(list.length - 1),
      state: servers.isLeading ? 'Leader' : 'Follower',
      ...(!servers.isAlone && {
        last_contact: servers.isLeading ? '0' : `${Math.round(servers.lagMs)}ms`,
        latest_configuration: `[${configuration}]`,
      }),
    },
    serf_lan: { members: String(1 + roster.list().length) },
    serf_wan: { members: String(list.length) },
  }
}

/** The `Stats` of a client agent, which knows its servers but no other members. */
function clientStats({ agent }: LocalCall): AgentSelf['Stats'] {
  const problem = agent.storeProblem?.()
  return {
    consul: { acl: agent.acl.mode === 'off' ? 'disabled' : 'enabled', known_servers: '1', server: 'false' },
    ...(problem !== undefined && { store: { problem } }),
  }
}

/** Builds `DebugConfig` with only the settings that known clients read. Never add directories, keys or tokens. */
function debugConfig(call: LocalCall): AgentSelf['DebugConfig'] {
  const { config, acl } = call.agent
  const { ports, advertiseAddr } = config
  return {
    ACLsEnabled: acl.mode !== 'off',
    ACLResolverSettings: {
      ACLDefaultPolicy: acl.defaultPolicy,
      ACLsEnabled: acl.mode !== 'off',
      Datacenter: config.datacenter,
      NodeName: config.nodeName,
    },
    AdvertiseAddrLAN: advertiseAddr,
    ConnectEnabled: config.connectEnabled,
    Datacenter: config.datacenter,
    DefaultIntentionPolicy: acl.defaultIntentionPolicy,
    DevMode: config.dev,
    // `consul debug` reads this to decide whether to request Go profiles.
    EnableDebug: false,
    DNSDomain: `${config.domain}.`,
    DNSPort: ports.dns ?? -1,
    GRPCPort: ports.grpc ?? -1,
    GRPCTLSPort: ports.grpcTls ?? -1,
    HTTPPort: ports.http ?? -1,
    NodeID: config.nodeId,
    NodeMeta: config.nodeMeta,
    NodeName: config.nodeName,
    PeeringEnabled: config.peeringEnabled,
    PrimaryDatacenter: config.datacenter,
    SerfAdvertiseAddrLAN: `tcp://${serverAddress(call)}`,
    SerfAdvertiseAddrWAN: `tcp://${serverAddress(call)}`,
    ServerMode: config.isServer,
    ServerPort: serverPort(call),
    Version: consulVersion,
  }
}

function version() {
  return json({ SHA: '', BuildDate: buildDate, HumanVersion: consulVersion, FIPS: '' })
}

/** The required boolean `?enable=`. */
export function enableParam(query: Query): boolean {
  if (query.get('enable') === '') throw badRequest('Missing value for enable')
  const enable = parseBool(query.get('enable'))
  if (enable === undefined) throw badRequest(`Invalid value for enable: ${JSON.stringify(query.get('enable'))}`)
  return enable
}

async function maintenance(call: LocalCall): Promise<RawReply> {
  await call.agent.localAgent.setNodeMaintenance(enableParam(call.query), call.query.get('reason') || undefined)
  return empty()
}

async function problems({ agent }: LocalCall) {
  // The webhooks of a server are among the cluster's problems.
  const ofHooks = agent.config.isServer ? [] : hookProblems(agent.notifier.failures)
  const problem = await dnsProblem(agent)
  const ofKeys = agent.config.unenforcedKeys.map(({ text, advice }): AgentProblem => ({
    Severity: 'critical',
    Text: `in the agent's configuration, ${text}`,
    Advice: advice,
  }))
  return json([...ofKeys, ...(problem ? [problem] : []), ...ofHooks])
}

function hookProblems(failures: readonly HookFailure[]): AgentProblem[] {
  return failures.map(hookProblem).map(({ text, advice }) => ({ Text: text, Advice: plainText(advice) }))
}

export const agentRoutes: Route[] = [
  route('GET', '/v1/agent/self', {
    needs: permission('agent', 'read', ownNode),
    what: 'returns the configuration and state of this agent',
    handler: self,
    agentLocal: true,
  }),
  route('GET', agentProblemsPath, {
    needs: permission('agent', 'read', ownNode),
    what: 'lists the warnings about this agent alone, such as a DNS server without a token',
    handler: problems,
    agentLocal: true,
  }),
  route('POST', notifyTestPath, {
    needs: permission('agent', 'write', ownNode),
    what: "calls this agent's webhooks, and lists those that fail",
    handler: async ({ agent }) => json(hookProblems(await agent.notifier.test())),
    agentLocal: true,
  }),
  route('GET', '/v1/agent/version', {
    needs: needsNothing('the version is public'),
    what: 'returns the version of the API',
    handler: version,
    agentLocal: true,
  }),
  route('GET', '/v1/agent/members', {
    scope: 'partition',
    needs: filtered,
    takes: ['wan', 'segment', 'filter'],
    what: 'lists the members of the cluster: the servers, and the nodes whose agents joined it',
    handler: members,
    agentLocal: true,
    relayed: true,
  }),
  route('PUT', '/v1/agent/maintenance', {
    needs: permission('node', 'write', ownNode),
    takes: ['enable', 'reason'],
    what: 'switches the maintenance mode of this node',
    handler: maintenance,
    agentLocal: true,
  }),
  route('GET', '/v1/agent/metrics', {
    needs: permission('agent', 'read', ownNode),
    takes: ['format'],
    what: 'returns metrics as JSON; ?format=prometheus for Prometheus text',
    handler: metrics,
    agentLocal: true,
  }),
  route('GET', '/v1/agent/metrics/stream', {
    needs: permission('agent', 'read', ownNode),
    what: 'returns metrics as JSON every ten seconds',
    handler: metricsStream,
    agentLocal: true,
    plain: true,
  }),
]
