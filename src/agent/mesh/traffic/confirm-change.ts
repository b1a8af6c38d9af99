/** Waits until the proxies affected by a change have confirmed it, on all servers, and lists the proxies that may still run the old rules. */
import { setTimeout as delay } from 'node:timers/promises'
import { adviceFields, adviceOf, advise, advised, isthmus } from '../../../lib/text/advice.ts'
import { shellWord } from '../../../lib/text/shell-word.ts'
import { anonymousAccessorId, type Authorizer } from '../../../mesh/acl/authorizer.ts'
import { nodeMaintenanceId, serviceMaintenancePrefix } from '../../../mesh/catalog/check.ts'
import { clientOnlyService } from '../../../mesh/catalog/client-only.ts'
import type { CheckServiceNode } from '../../../mesh/catalog/service.ts'
import { isHostOfUp, isManaged } from '../../../mesh/catalog/single-host.ts'
import { tooOldText } from '../../../lib/version.ts'
import { relayedProcess } from '../../../wire/proxies/internal-api.ts'
import { ProxyStreams, serverApi, type ConcernedProxies, type ProxyStream } from '../../../wire/cluster/server-link.ts'
import { proxyKey, type RefusedProxy } from '../../../wire/proxies/traffic-report.ts'
import { isTerminating } from '../../state/catalog/entries/linked-services.ts'
import { isNodeLost, isProxyNode, livenessId } from '../../state/catalog/liveness-check.ts'
import type { Tables } from '../../state/catalog/tables/tables.ts'
import type { Servers } from '../../nodes/servers/servers.ts'
import { confirmationLimits, isConcerned } from './confirmations.ts'
import { isProxy, proxyNames, registeredProxies } from './registered-proxies.ts'
import type { OpenAccess } from '../../../mesh/access/open-access.ts'
import type { Holder } from '../../state/catalog/records.ts'

export interface EnforcingParts {
  tables: Tables
  servers: Servers
  traffic: {
    streams(concerned: ConcernedProxies): ProxyStreams
    /** Lists the nodes that left or went silent while their proxies ran. */
    left(): Promise<{ node: string; services: readonly string[]; meshGateways?: readonly string[] | undefined }[]>
  }
  /** Asks the other servers. Absent in a cluster with one server. */
  others?: { ask<T>(path: string, answer: { parse(value: unknown): T }, body?: object): Promise<Map<string, T>> }
}

export interface Unconfirmed extends OpenAccess {
  /**
   * The kind of proxy that lacks the change. `maybe` means that the proxy is down, has a stale cache, or sends no confirmations.
   */
  lacking: 'sidecar' | 'gateway' | 'maybe'
  /** The proxy's description, with which `Text` begins. */
  subject?: string
  service?: string
  /** The node of the proxy or of the silent server. It and `proxy` are set even if the token cannot read them, so never send them. */
  node?: string
  proxy?: Pick<RefusedProxy, 'kind' | 'service'>
}

type Reason = 'overdue' | 'unable' | 'refused' | 'tooOld' | 'absent' | 'down' | 'cutOff' | 'left' | 'detached' | 'stopped' | 'staleCache'

/** The record of a client-only sidecar that has just exited is deleted within this time. */
const exitMs = 1500

/** `isthmus up` starts the proxies of its host, and gives them their tokens. */
const repairedByUp: ReadonlySet<Reason> = new Set(['refused', 'absent', 'down'])

const reasons: Record<Reason, (node: string, id: string) => [text: string, advice: string, command?: string[]]> = {
  overdue: () => [
    'is connected, but has not confirmed the change',
    'It may be frozen or cut off, or have rejected its configuration: read its log, or stop it.',
  ],
  unable: () => ['is connected, but sends no confirmations', 'Read its log.'],
  tooOld: () => ['is refused, so it follows its last rules', tooOldText('It or its agent')],
  refused: () => [
    'runs, but its token is refused, so it confirms nothing and may follow its last rules',
    'Give it a valid token, or stop it.',
  ],
  absent: (_, id) => [
    'is registered, but not connected; if it runs, it follows its last rules',
    `Start or reconnect it. If it is gone for good, run at its agent: isthmus services deregister --id ${id}`,
  ],
  down: (_, id) => [
    'is down; if it starts while no server answers, it follows its cached rules',
    `Start it. If it is gone for good, run at its agent: isthmus services deregister --id ${id}`,
  ],
  cutOff: node => [
    'has no connection to a server; if it runs, it follows its last rules',
    'Reconnect it. Or stop it, and then',
    ['isthmus', 'force-leave', '--prune', node],
  ],
  detached: node => [
    'runs without a registration, and has lost its connection to a server; if it still runs, it follows its last rules',
    'Reconnect it. Or stop it, and then',
    ['isthmus', 'force-leave', node],
  ],
  stopped: node => [
    'was stopped; if it starts while no server answers, it follows its cached rules',
    'Start it. Or delete its cache directory, and then',
    ['isthmus', 'force-leave', node],
  ],
  staleCache: () => [
    'enforces the change, but cannot update its cache; if it restarts while no server answers, the former rules return',
    'Make the cache writable; within seconds, isthmus check names its path.',
  ],
  left: node => [
    'was running when its node left or went silent, and may follow its last rules',
    'Stop it, and then',
    ['isthmus', 'force-leave', '--prune', node],
  ],
}

/** Collects the snapshot streams of the affected proxies from all servers. `silent` names the servers that did not answer. */
export async function proxyStreams(
  { tables, traffic, others, servers }: EnforcingParts,
  concerned: ConcernedProxies,
): Promise<ProxyStreams & { silent: string[] }> {
  const answers = (await others?.ask(serverApi.confirmations, ProxyStreams, concerned)) ?? new Map<string, ProxyStreams>()
  answers.set(servers.own.id, traffic.streams(concerned))
  const all = [...answers.values()]
  const silent = others ? servers.list().value.flatMap(({ id, node }) => (answers.has(id) ? [] : node)) : []
  return {
    streams: withoutStale(
      all.flatMap(each => each.streams),
      tables,
    ),
    refused: all.flatMap(each => each.refused),
    silent,
  }
}

/**
 * Drops the streams of dead connections, which stay open for minutes after an outage. A stream is stale if its process has confirmed on a
 * new connection, or if its proxy has since been deregistered or replaced.
 */
function withoutStale(streams: readonly ProxyStream[], tables: Tables): ProxyStream[] {
  const processOf = ({ node, proxyId, process }: ProxyStream) => `${proxyKey(node, proxyId)} ${process}`
  // Skip relayed streams: a client agent uses one process id for all the proxy processes behind it.
  const confirmed = new Set(streams.filter(each => each.state === 'confirmed' && each.process !== relayedProcess).map(processOf))
  const isRegistered = ({ node, nodeId, proxyId }: ProxyStream) =>
    clientOnlyService(proxyId) ?? (tables.node(node).value?.id === nodeId && tables.serviceOf(node, proxyId))
  return streams.filter(
    each => each.state === 'confirmed' || !(confirmed.has(processOf(each)) || (each.state === 'overdue' && !isRegistered(each))),
  )
}

/**
 * Waits for the affected proxies to confirm the current revision. The result names only proxies that `by` may read. Proxies on nodes for
 * which `isIgnored` returns true are not awaited. `withStopped` adds the deregistered proxies that have the former rules in a cache.
 */
export async function confirmChange(
  parts: EnforcingParts,
  given: Omit<ConcernedProxies, 'revision'> & { withStopped?: boolean },
  by: Authorizer,
  signal: AbortSignal,
  isIgnored = (_node: string) => false,
): Promise<{ confirmed: number; unconfirmed: Unconfirmed[]; envoys: ProxyStream[]; streams: ProxyStream[] }> {
  const { tables, traffic } = parts
  const instances = () => [
    ...(given.services.includes('*') ? registeredProxies(tables) : given.services.flatMap(name => tables.connectInstances(name).value)),
    // Ingress, API and terminating gateways are registered under their own names.
    ...given.services.flatMap(name => tables.instances(name).value),
    ...tables.gateways().value,
  ]
  const terminating = instances()
    .filter(isTerminating)
    .map(each => each.service.service)
  const concerned = { ...given, services: [...new Set([...given.services, ...terminating])], revision: tables.revision }
  const isPending = ({ state, node }: ProxyStream) => state === 'pending' && !isIgnored(node)
  const applies = isConcerned(concerned)
  const holders = (matches: (holder: Holder) => boolean) =>
    [...tables.holders.values()].filter(each => matches(each) && applies(each) && each.untilMs > Date.now())
  const detached = () =>
    given.ofImports
      ? withoutStream(
          holders(each => each.process !== undefined),
          heard.streams,
        )
      : []
  const beganMs = performance.now()
  const timeoutMs = () => (heard.streams.some(isPending) ? confirmationLimits.longestMs : detached().length > 0 ? exitMs : 0)
  let heard = await proxyStreams(parts, concerned)
  for (let waitMs = 5; performance.now() - beganMs < timeoutMs() && !signal.aborted; waitMs = Math.min(waitMs * 1.5, 250)) {
    await delay(waitMs)
    heard = await proxyStreams(parts, concerned)
  }
  const keyOf = ({ node, proxyId }: RefusedProxy) => proxyKey(node, proxyId)
  // The state of each proxy. A later `note` replaces an earlier one, so one unconfirmed stream outweighs the other streams of its proxy.
  const found = new Map<string, [RefusedProxy, Reason | 'confirmed']>()
  const note = (proxy: RefusedProxy, reason: Reason | 'confirmed') => isIgnored(proxy.node) || found.set(keyOf(proxy), [proxy, reason])
  const mayRestart = ({ hasCache = false, node, proxyId }: Holder) =>
    hasCache && (clientOnlyService(proxyId) ? given.ofImports === true : !tables.serviceOf(node, proxyId))
  if (given.withStopped) for (const holder of holders(mayRestart)) note(holder, 'stopped')
  for (const { node, services, meshGateways = [] } of await traffic.left()) {
    const proxies = [
      ...services.map(service => ({ service, kind: 'sidecar' as const })),
      ...meshGateways.map(service => ({ service, kind: 'mesh-gateway' as const })),
    ]
    for (const proxy of proxies.filter(applies))
      note({ ...proxy, node, proxyId: `${proxy.service}${proxy.kind === 'sidecar' ? '-sidecar-proxy' : ''}` }, 'left')
  }
  const isCutOff = (node: string) => isNodeLost([tables.checkOf(node, livenessId) ?? []].flat())
  for (const { node, service, checks } of instances().filter(each => isProxy(each.service.kind))) {
    const proxy = proxyNames(node.node, service)
    // Ignore the health checks of a node that is cut off from the servers, because nothing updates them.
    if (applies(proxy)) note(proxy, isProxyNode(node) || isCutOff(node.node) ? 'cutOff' : isDown({ service, checks }) ? 'down' : 'absent')
  }
  // Skip proxies whose node is gone: an evicted proxy may retry forever.
  for (const proxy of heard.refused)
    if (tables.node(proxy.node).value || found.has(keyOf(proxy))) note(proxy, proxy.isTooOld ? 'tooOld' : 'refused')
  for (const state of ['confirmed', 'unable'] as const) for (const stream of heard.streams) if (stream.state === state) note(stream, state)
  for (const stream of heard.streams) if (stream.hasStaleCache) note(stream, 'staleCache')
  for (const stream of heard.streams)
    if (stream.state === 'pending' || stream.state === 'overdue') note(stream, isCutOff(stream.node) ? 'cutOff' : 'overdue')
  for (const holder of detached()) note(holder, 'detached')
  const unconfirmed = [...found.values()].flatMap(([proxy, reason]) =>
    reason === 'confirmed' ? [] : { ...described(proxy, reason, tables, by), node: proxy.node, proxy },
  )
  const ofServers = heard.silent.map((node): Unconfirmed => ({
    Text: `the server ${node} did not answer for its proxies.`,
    Advice: 'Start or upgrade it; see isthmus check.',
    lacking: 'gateway',
    node,
  }))
  const envoys = heard.streams.filter(each => each.isEnvoy && !isIgnored(each.node))
  return { confirmed: found.size - unconfirmed.length, unconfirmed: [...ofServers, ...unconfirmed], envoys, streams: heard.streams }
}

/** Returns the holders that have no open stream. A process that connects directly may have moved to another server, and so to its node. */
export function withoutStream(holders: readonly Holder[], streams: readonly ProxyStream[]): Holder[] {
  const keyOf = ({ node, proxyId, accessorId }: Holder | ProxyStream, process?: string) =>
    process && process !== relayedProcess
      ? `${proxyId} ${process}`
      : `${proxyKey(node, proxyId)} ${accessorId.replace(anonymousAccessorId, '')}`
  const open = new Set(streams.flatMap(each => [keyOf(each), keyOf(each, each.process)]))
  return holders.filter(each => !open.has(keyOf(each, each.process)))
}

/** Whether a check of the proxy itself is critical. Checks of its node or its app do not show that the proxy is down. */
function isDown({ service, checks }: Pick<CheckServiceNode, 'service' | 'checks'>): boolean {
  const isMaintenance = (id: string) => id === nodeMaintenanceId || id.startsWith(serviceMaintenancePrefix)
  const own = checks.filter(each => each.serviceId === service.id && each.type !== 'alias' && !isMaintenance(each.checkId))
  return own.some(each => each.status === 'critical')
}

function described(
  { node, proxyId, service, kind, isGateway, address: from }: RefusedProxy & Pick<Holder, 'address'>,
  reason: Reason,
  tables: Tables,
  by: Authorizer,
): Unconfirmed {
  // A refused release fails every revocation, as a gateway does, even one that the gateways enforce.
  const isDecisive = kind === 'mesh-gateway' || reason === 'tooOld'
  const lacking = ['unable', 'down', 'stopped', 'staleCache'].includes(reason) ? 'maybe' : isDecisive ? 'gateway' : 'sidecar'
  const registered = tables.serviceOf(node, proxyId)
  const [text, step, command] = reasons[reason](node, shellWord(registered?.proxy.destinationServiceId || proxyId))
  if (!by.allows('service', 'read', service) || !by.allows('node', 'read', node))
    return {
      Text: `a proxy that this token cannot read ${text}.`,
      Advice: 'To see it, run isthmus check with a token that reads services and nodes.',
      lacking,
    }
  const isOfUp = isHostOfUp(tables.node(node).value?.meta)
  let advice = command ? advise(step, command) : { Advice: step }
  if (isOfUp && repairedByUp.has(reason) && (kind === 'mesh-gateway' || isManaged(registered))) advice = { Advice: 'Run there: isthmus up' }
  if (isOfUp && reason === 'cutOff')
    advice = adviceFields(advised`${adviceOf(advice)}. If someone else may have that machine: ${isthmus`evict ${node}`}`)
  // Show the proxy's address if it differs from the node's: the proxy may be registered with the agent of another host.
  const at = registered?.address ?? from
  const address = at && at !== tables.node(node).value?.address ? ` (at ${at})` : ''
  const subject = `the ${kind === 'sidecar' && !isGateway ? 'sidecar of' : 'gateway'} ${service} on ${node}${address}`
  return { Text: `${subject} ${text}.`, ...advice, lacking, subject, service }
}
