/** Wires what a server does for the agents of other hosts: the calls that they make, and the watch over which of them are alive. */
import { hostPort } from '../lib/address.ts'
import type { Closing } from '../lib/closing.ts'
import type { Clock } from '../lib/clock.ts'
import { formatDuration } from '../lib/duration.ts'
import type { Logger } from '../lib/log.ts'
import type { Registry } from '../lib/metrics.ts'
import { LeaveRequest, nodeApi, NodeSet } from '../wire/node-link.ts'
import { OpenTaps, serverApi, ServerState } from '../wire/server-link.ts'
import type { AccessControl } from './acl/access-control.ts'
import type { CertificateAuthority } from './ca/authority.ts'
import type { Catalog } from './catalog/catalog.ts'
import type { Tables } from './catalog/tables.ts'
import type { AgentConfig } from './config/load.ts'
import { NameService, type NameServiceOptions } from './dns/name-service.ts'
import type { OtherServers } from './http/other-servers.ts'
import { asJson, parsed } from './members/call-body.ts'
import { CutOffWatch } from './members/cut-off-watch.ts'
import type { NodeCall } from './members/joined-node.ts'
import { Liveness } from './members/liveness.ts'
import { livenessTimes } from './members/liveness-rules.ts'
import type { MemberTable } from './members/members.ts'
import { NodeAccess, type NodeAccessOptions } from './members/node-access.ts'
import { NodeBalance } from './members/node-balance.ts'
import { NodeRecords } from './members/node-records.ts'
import { recordedDenials } from './members/recorded-denials.ts'
import { memberMetrics, Roster } from './members/roster.ts'
import { ServerNodes } from './members/server-nodes.ts'
import { cutOffMs, serverView } from './members/server-view.ts'
import { accessCalls } from './members/token-answer.ts'
import type { Autopilot } from './servers/autopilot.ts'
import type { Servers } from './servers/servers.ts'
import type { Store } from './store/store.ts'
import { loadTlsFiles } from './tls/tls-files.ts'
import type { Traffic } from './traffic/traffic.ts'

export interface NodeServiceOptions
  extends Pick<NameServiceOptions, 'query' | 'freshness'>, Pick<NodeAccessOptions, 'hasOtherServers' | 'opened'> {
  store: Store
  servers: Servers
  /** Undefined for a server that is alone. */
  others: Pick<OtherServers, 'ask' | 'leaderProblem'> | undefined
  tables: Tables
  members: MemberTable
  autopilot: Autopilot
  catalog: Catalog
  ca: CertificateAuthority
  acl: AccessControl
  traffic: Traffic
  metrics: Registry
  clock: Clock
  logger: Logger
}

export interface NodeService {
  nodes: NodeAccess
  roster: Roster
  /** Undefined for a server that is alone. */
  serverNodes: ServerNodes | undefined
}

export function openNodeAccess(config: AgentConfig, options: NodeServiceOptions, closing: Closing): NodeService {
  const { acl, tables, members, servers, store } = options
  const { resolver } = acl
  const view = serverView(servers, store)
  const records = new NodeRecords({ ...options, resolver, server: servers.isAlone ? undefined : servers.own.id })
  const disconnect = (id: string) => nodes.disconnect(id)
  const serverEnded = () => nodes.expectRush()
  const watching = { ...options, records, view, disconnect, serverEnded, reconnectTimeoutMs: config.reconnectTimeoutMs }
  const liveness = closing.keep(new Liveness(watching), each => each.close())
  const serverNodes = servers.isAlone ? undefined : closing.keep(new ServerNodes({ ...options, records }), each => each.close())
  const names = closing.keep(new NameService({ ...options, resolver, datacenter: config.datacenter }), each => each.close())
  const calls: Record<string, NodeCall> = {
    [nodeApi.records]: async (body, from) => {
      const set = parsed(NodeSet, body)
      const reply = await records.apply(set, from)
      for (const { service } of set.services)
        if (/Permission denied|ACL not found/.test(reply.refused[service.id] ?? ''))
          options.traffic.refusals.noteRegistration(set.node.node, service)
      return asJson(reply)
    },
    [nodeApi.leave]: async (body, from) => {
      if (parsed(LeaveRequest, body).mayReturn) {
        liveness.stopped(from)
        const within = formatDuration(livenessTimes.restartMs)
        options.logger.info({ node: from.name, within }, 'the agent of a node was stopped; the node leaves unless it is back in time')
      } else await liveness.left(from)
      return asJson({})
    },
    ...accessCalls(acl, tables),
    [nodeApi.dns]: (body, from, signal) => names.answer(body, from, signal),
  }
  const balance = servers.isAlone ? undefined : new NodeBalance(options)
  const nodes: NodeAccess = new NodeAccess({
    ...config,
    ...options,
    allowsAnyone: config.allowUnauthenticatedClients,
    ownCertificate: () => loadTlsFiles({ ...config.tls.internalRpc, authorities: undefined }).pair,
    resolver,
    calls,
    serverCalls: {
      [serverApi.state]: (): ServerState => {
        const reachesLeader = options.others?.leaderProblem() === undefined
        return { lagMs: store.lagMs, revision: tables.revision, reachesLeader }
      },
      [serverApi.taps]: body => {
        options.traffic.taps.follow(parsed(OpenTaps, body))
        return {}
      },
      [serverApi.denials]: () => recordedDenials(acl.denials),
      [serverApi.traffic]: () => options.traffic.heard(),
    },
    connected: (node, answers) => liveness.connected(node, answers),
    otherAgentOf: node => liveness.otherAgentOf(node),
    serverAddresses: () => (servers.isAlone ? undefined : nodePortsOf(servers)),
    isCutOff: () => view.isCutOff,
    shouldMove: () => balance?.shouldMove() ?? false,
  })
  const { others } = options
  if (others) {
    const isOtherBetter = async () => {
      const states = await others.ask(serverApi.state, ServerState)
      return [...states.values()].some(({ lagMs, reachesLeader }) => lagMs <= cutOffMs && reachesLeader)
    }
    const refuse = (reason: string | undefined) => nodes.refuse(reason)
    closing.keep(new CutOffWatch({ ...options, view, leaderProblem: () => others.leaderProblem(), isOtherBetter, refuse }), each =>
      each.close(),
    )
  }
  memberMetrics(options.metrics, () => members.values())
  const roster = new Roster({ ...options, view, liveness, disconnect })
  return { nodes: closing.keep(nodes, each => each.close()), roster, serverNodes }
}

function nodePortsOf(servers: Servers): string[] {
  return servers.list().value.flatMap(({ address, nodePort }) => (nodePort === 0 ? [] : [hostPort(address, nodePort)]))
}
