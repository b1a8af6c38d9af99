/** Wires the services that a server offers to client agents: the calls of the node API, and the tracking of which agents are alive. */
import { hostPort } from '../../../lib/net/address.ts'
import type { Closing } from '../../../lib/closing.ts'
import type { Clock } from '../../../lib/clock.ts'
import { formatDuration } from '../../../lib/duration.ts'
import { MeshError, messageOf } from '../../../lib/errors.ts'
import type { Logger } from '../../../lib/log.ts'
import type { Registry } from '../../../lib/metrics.ts'
import { PendingChange } from '../../../mesh/catalog/managed-service.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import { LeaveRequest, nodeApi, NodeSet } from '../../../wire/cluster/node-link.ts'
import { NameChange } from '../../../wire/snapshots/name-subscriptions.ts'
import { OpenProblems } from '../../../wire/cluster/notified-problems.ts'
import { ConcernedProxies, Confirmation, OfPartition, OpenTaps, serverApi, ServerState } from '../../../wire/cluster/server-link.ts'
import type { Resolver } from '../../identity/acl/resolver.ts'
import type { CertificateAuthority } from '../../identity/ca/authority.ts'
import type { Catalog } from '../../state/catalog/catalog.ts'
import { collectPending } from '../../state/catalog/pending-changes.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { AgentConfig } from '../../config/load.ts'
import { NameService, type NameServiceOptions } from '../../mesh/dns/name-service.ts'
import { proxyMetrics } from '../telemetry/host-metrics.ts'
import type { OtherServers } from '../../apis/http/other-servers.ts'
import { asJson, parsed } from '../../mesh/members/call-body.ts'
import { CutOffWatch } from '../../mesh/members/cut-off-watch.ts'
import type { NodeCall } from '../../mesh/members/joined-node.ts'
import { Liveness, type LivenessOptions } from '../../mesh/members/liveness.ts'
import { livenessTimes } from '../../mesh/members/liveness-rules.ts'
import type { MemberTable } from '../../mesh/members/members.ts'
import { NodeAccess, type NodeAccessOptions, type PartitionAccessOptions } from '../../mesh/members/node-access.ts'
import { NodeBalance } from '../../mesh/members/node-balance.ts'
import { NodeRecords } from '../../mesh/members/node-records.ts'
import { recordedDenials } from '../../mesh/members/recorded-denials.ts'
import { rootsCall } from '../../mesh/members/roots-call.ts'
import { memberMetrics, Roster } from '../../mesh/members/roster.ts'
import { ServerNodes } from '../../mesh/members/server-nodes.ts'
import { cutOffMs, serverView } from '../../mesh/members/server-view.ts'
import { accessCalls, type Acl } from '../../mesh/members/token-answer.ts'
import type { Autopilot } from '../../nodes/servers/autopilot.ts'
import type { Servers } from '../../nodes/servers/servers.ts'
import type { Snapshots } from '../../mesh/snapshots/snapshots.ts'
import type { Store } from '../../state/store/store.ts'
import { loadTlsFiles } from '../../apis/tls/tls-files.ts'
import type { Traffic } from '../../operations/diagnostics/traffic.ts'

/** The parts of one partition. */
export interface PartitionNodeOptions extends Pick<NameServiceOptions, 'query' | 'freshness'> {
  store: Store
  tables: Tables
  members: MemberTable
  catalog: Catalog
  /** The resolver authorizes any token of the cluster for this partition. */
  acl: Acl & { resolver: Resolver; loopbackResolver: Resolver }
  traffic: Traffic
  snapshots: Pick<Snapshots, 'changeNames'>
  logger: Logger
}

/** The inherited `PartitionNodeOptions` describe the default partition. */
export interface NodeServiceOptions
  extends PartitionNodeOptions, Pick<NameServiceOptions, 'partitionOf'>, Pick<NodeAccessOptions, 'hasOtherServers' | 'opened'> {
  servers: Servers
  /** The client for the other servers; undefined in a cluster with one server. */
  others: Pick<OtherServers, 'ask' | 'leaderProblem'> | undefined
  autopilot: Autopilot
  ca: CertificateAuthority
  metrics: Registry
  clock: Clock
}

export interface PartitionNodes {
  nodes: NodeAccess
  roster: Roster
}

export interface NodeService extends PartitionNodes {
  /** Undefined in a cluster with one server. */
  serverNodes: ServerNodes | undefined
  /** Serves the agents of another partition at the same port, until `closing` closes. */
  ofPartition: (options: PartitionNodeOptions, closing: Closing) => PartitionNodes
}

export function openNodeAccess(config: AgentConfig, options: NodeServiceOptions, closing: Closing): NodeService {
  const { servers, store, ca } = options
  const view = serverView(servers, store)
  /** All partitions but the default one, by name. */
  const partitions = new Map<string, PartitionNodeOptions & { liveness: Liveness }>()
  const watching = {
    view,
    disconnect: (id: string) => nodes.disconnect(id),
    serverEnded: () => nodes.expectRush(),
    onBeat: () => partitions.forEach(each => each.liveness.beat()),
  }
  const { records, roster, access } = servePartition(config, options, options, watching, closing)
  const serverNodes = servers.isAlone ? undefined : closing.keep(new ServerNodes({ ...options, records }))
  const everyMember = { values: () => [options, ...partitions.values()].flatMap(({ members }) => [...members.values()]) }
  const balance = servers.isAlone ? undefined : new NodeBalance({ ...options, members: everyMember })
  const askedOf = (body: Buffer): PartitionNodeOptions => {
    const { partition = defaultPartition } = parsed(OfPartition, body)
    const found = partition === defaultPartition ? options : partitions.get(partition)
    if (!found) throw new MeshError('not-found', `this server has no partition ${partition}`)
    return found
  }
  const nodes: NodeAccess = new NodeAccess({
    ...config,
    ...options,
    ...access,
    allowsAnyone: config.allowUnauthenticatedClients,
    ownCertificate: () => loadTlsFiles({ ...config.tls.internalRpc, authorities: undefined }).pair,
    serverCalls: {
      [serverApi.state]: (): ServerState => {
        const reachesLeader = options.others?.leaderProblem() === undefined
        return { lagMs: store.lagMs, revision: options.tables.revision, reachesLeader }
      },
      [serverApi.taps]: body => {
        askedOf(body).traffic.taps.follow(parsed(OpenTaps, body))
        return {}
      },
      [serverApi.confirmations]: body => askedOf(body).traffic.streams(parsed(ConcernedProxies, body)),
      [serverApi.confirmation]: body => ({ isKnown: askedOf(body).traffic.confirmations.answer(parsed(Confirmation, body).ask) }),
      [serverApi.names]: body => ({ isAccepted: askedOf(body).snapshots.changeNames(parsed(NameChange, body)) }),
      [serverApi.denials]: body => recordedDenials(askedOf(body).acl.denials),
      [serverApi.problems]: body => options.traffic.toNotify(parsed(OpenProblems, body).open),
      [serverApi.traffic]: body => askedOf(body).traffic.heard(),
    },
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
    closing.keep(new CutOffWatch({ ...options, view, leaderProblem: () => others.leaderProblem(), isOtherBetter, refuse }))
  }
  memberMetrics(
    options.metrics,
    () => options.members.values(),
    () => [...partitions].map(([name, { members }]) => [name, members.values()]),
  )
  const ofPartition: NodeService['ofPartition'] = (parts, ending) => {
    const name = parts.tables.partitionName
    const served = servePartition(config, options, parts, { view, disconnect: id => own.disconnect(id), isDriven: true }, ending)
    const entry = { ...parts, liveness: served.liveness }
    partitions.set(name, entry)
    const own: NodeAccess = ending.keep(nodes.ofPartition(served.access), each => {
      if (partitions.get(name) === entry) partitions.delete(name)
      ca.forgetPartition(name)
      return each.close()
    })
    // The partition may come from a restored backup and already have nodes, which need the port open.
    own.openIfNeeded().catch((error: unknown) => parts.logger.error({ error: messageOf(error) }, 'agents of other hosts cannot connect'))
    return { nodes: own, roster: served.roster }
  }
  return { nodes: closing.keep(nodes), roster, serverNodes, ofPartition }
}

type Watching = Pick<LivenessOptions, 'view' | 'serverEnded' | 'onBeat' | 'isDriven'> & { disconnect: (id: string) => void }

/** Creates the components that exist once per partition. */
function servePartition(
  config: AgentConfig,
  cluster: NodeServiceOptions,
  parts: PartitionNodeOptions,
  watching: Watching,
  closing: Closing,
) {
  const { servers, partitionOf, clock } = cluster
  const { store, tables, members, catalog, acl, traffic, query, freshness, logger } = parts
  const { datacenter, reconnectTimeoutMs } = config
  const { resolver, loopbackResolver } = acl
  const records = new NodeRecords({
    store,
    tables,
    members,
    catalog,
    resolver,
    clock,
    server: servers.isAlone ? undefined : servers.own.id,
  })
  const liveness = closing.keep(new Liveness({ ...watching, members, records, reconnectTimeoutMs, clock, logger }))
  // Created when the first agent requests a DNS name.
  let names: NameService | undefined
  closing.keep(undefined, () => names?.close())
  const calls: Record<string, NodeCall> = {
    [nodeApi.records]: async (body, from) => {
      const set = parsed(NodeSet, body)
      const reply = await records.apply(set, from)
      for (const { service } of set.services)
        if (reply.denied?.includes(service.id)) traffic.refusals.noteRegistration(set.node.node, service)
      return asJson(reply)
    },
    [nodeApi.pending]: async (body, from) => {
      await tables.catchUp()
      return asJson(await collectPending(from.name, parsed(PendingChange.shape.service.array(), body), parts))
    },
    [nodeApi.metrics]: async (_body, from) => asJson(await proxyMetrics(traffic.queries, from.name)),
    [nodeApi.epoch]: (_body, from) => Promise.resolve(asJson({ epoch: records.epochOf(from.id) })),
    [nodeApi.leave]: async (body, from) => {
      const { mayReturn, hasProxies } = parsed(LeaveRequest, body)
      if (mayReturn) {
        liveness.stopped(from, hasProxies)
        const within = formatDuration(livenessTimes.restartMs)
        if (hasProxies) logger.info({ node: from.name }, 'the agent of a node was stopped; the node stays, because its proxies still run')
        else logger.info({ node: from.name, within }, 'the agent of a node was stopped; the node leaves unless it reconnects in time')
      } else await liveness.left(from)
      return asJson({})
    },
    [nodeApi.roots]: rootsCall(cluster.ca, records, clock),
    ...accessCalls(acl, tables, clock),
    [nodeApi.dns]: (body, from, signal) => {
      names ??= new NameService({ tables, resolver, loopbackResolver, query, freshness, partitionOf, datacenter, clock })
      return names.answer(body, from, signal)
    },
  }
  const access: PartitionAccessOptions = {
    store,
    tables,
    members,
    resolver,
    calls,
    connected: (node, answers) => liveness.connected(node, answers),
    otherAgentOf: node => liveness.otherAgentOf(node),
    noteClock: (node, nowMs) => traffic.clocks.note(node, nowMs),
    noteReplaced: seen => traffic.refusals.noteReplaced(seen),
    logger,
  }
  return { records, liveness, access, roster: new Roster({ ...watching, members, liveness, records, logger }) }
}

function nodePortsOf(servers: Servers): string[] {
  return servers.list().value.flatMap(({ address, nodePort }) => (nodePort === 0 ? [] : [hostPort(address, nodePort)]))
}
