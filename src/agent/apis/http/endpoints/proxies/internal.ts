/**
 * The API between a proxy and an agent (wire/internal-api): the snapshot stream, signing of the leaf certificate, and the proxy's report
 * that it is listening. Proxies on every node of the catalog are served; the token authorizes a request, however it arrived. Unless ACLs
 * deny by default, requests through an HTTP proxy are refused.
 */
import type { ServerResponse } from 'node:http'
import type { Socket } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import type { ZodType } from 'zod'
import { inTime } from '../../../../../lib/time/abort.ts'
import { systemClock } from '../../../../../lib/clock.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import type { HealthCheck } from '../../../../../mesh/catalog/check.ts'
import { podCheck } from '../../../../../mesh/catalog/kubernetes.ts'
import { clientOnlyService } from '../../../../../mesh/catalog/client-only.ts'
import type { Asks, SnapshotLine } from '../../../../../mesh/snapshot/snapshot.ts'
import { isSameName } from '../../../../../mesh/names/service-name.ts'
import { parseSpiffeId, serviceId } from '../../../../../mesh/names/spiffe.ts'
import {
  confirmsHeader,
  DefaultCall,
  FoundWay,
  MetricsPortReport,
  heldGenerationHeader,
  heldRevisionHeader,
  proxyNode,
  registrationTokenHeader,
  remoteProxyHeader,
  SignRequest,
  SignResponse,
} from '../../../../../wire/proxies/internal-api.ts'
import { NameChange, nameLimits, namesHeader, namesRefusal, parseNames } from '../../../../../wire/snapshots/name-subscriptions.ts'
import { NamesChanged, serverApi } from '../../../../../wire/cluster/server-link.ts'
import { heldSnapshotHeader } from '../../../../../wire/snapshots/snapshot-digest.ts'
import { proxyKey, reportLimits, TrafficReport } from '../../../../../wire/proxies/traffic-report.ts'
import { denyAllAuthorizer, eitherOf } from '../../../../../mesh/acl/authorizer.ts'
import { kindPermissions } from '../../../../../mesh/acl/service-permissions.ts'
import type { AclMode } from '../../../../../mesh/acl/settings.ts'
import { unrestricted, type Resolved } from '../../../../identity/acl/resolver.ts'
import type { TokenView } from '../../../../mesh/snapshots/token-tables.ts'
import { coalesceMs } from '../../../../mesh/snapshots/snapshots.ts'
import type { Confirmations } from '../../../../mesh/traffic/confirmations.ts'
import type { ProxyQueries } from '../../../../mesh/traffic/proxy-queries.ts'
import { proxyNames } from '../../../../mesh/traffic/registered-proxies.ts'
import { badRequest } from '../../errors.ts'
import { parseJson } from '../../json.ts'
import { httpLimits } from '../../limits.ts'
import { headersOf, isFromThisHost } from '../../registrant.ts'
import { json, type RawReply } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route, type CommonCall } from '../../route.ts'
import { type Asked, permission } from '../../needs.ts'
import { isStillAllowed } from '../../while-allowed.ts'
import { confirmRoute } from './confirm.ts'
import { hostSidecarsRoute } from '../agent/host-sidecars.ts'
import { proxyNodeRoutes } from './proxy-nodes.ts'
import { TapReport, type TapLine } from '../../../../../mesh/telemetry/tap.ts'
import { askedNode } from '../../asked-agent.ts'
import { partitionOf } from '../../../../../mesh/names/partition-name.ts'
import { isGranted, type Permission } from '../../../../../mesh/acl/permission.ts'
import { deltasHeader, DeltaWriter } from '../../../../../wire/snapshots/snapshot-deltas.ts'
import { snapshotText } from '../../../../../wire/snapshots/snapshot-text.ts'
import { isTooOld, tooOldText } from '../../../../../lib/version.ts'
import { capabilitiesOf, isOutdated, isXdsClient, protocolOf } from '../../../../../wire/snapshots/proxy-capabilities.ts'
import type { PartitionParts } from '../../parts.ts'
import { proxyQueryRoutes } from './queries.ts'
import { marksOf, recordHolder } from './record-holder.ts'
import { accessRulesRoute } from './access-rules.ts'

export const directOnly = 'Permission denied: a proxy must connect to its agent directly, not through another proxy'

/** The proxy that a request is about. */
interface AskedProxy {
  proxyId: string
  node: string
  /** True if the proxy is registered with this agent, which then runs its checks. */
  isOwn: boolean
}

export function proxyOf(asked: Asked): AskedProxy {
  const { agent, params, query } = asked
  const own = agent.config.nodeName
  const given = query.get(proxyNode) || askedNode(asked)
  const node = agent.proxyNodes.nameOf(given) ?? given
  return { proxyId: params['proxy'] ?? '', node, isOwn: isSameName(node, own) }
}

function unknownProxy(call: CommonCall): MeshError {
  const { proxyId, node, isOwn } = proxyOf(call)
  const place = isOwn ? 'on this agent' : `on node ${JSON.stringify(node)}`
  return new MeshError(
    'not-found',
    `no proxy ${JSON.stringify(proxyId)} is registered ${place}; register its service with a SidecarService first`,
  )
}

/** The service whose permissions a proxy needs: a sidecar's destination service, or a gateway's own name. */
export function serviceOfProxy(asked: Asked): string | undefined {
  const { proxyId, node } = proxyOf(asked)
  const proxy = asked.unfiltered.serviceOf(node, proxyId)
  return clientOnlyService(proxyId) ?? (proxy && (proxy.proxy.destinationServiceName || proxy.service))
}

/**
 * Returns the registrar: the token that registered the proxy with its agent, if that differs from the caller's token. As in Consul, a
 * caller with `service:write` on the proxy gets the endpoints and certificates that the registrar permits. Nomad relies on this, because it
 * gives a gateway only its service identity.
 */
function registrarOf(call: Call): Resolved | undefined {
  const { proxyId, isOwn } = proxyOf(call)
  const { localAgent, resolver } = call.agent
  const secret = isOwn ? localAgent?.tokens?.of(proxyId) : call.header(registrationTokenHeader)
  const resolved = secret && secret !== call.token ? resolver.resolve(secret) : undefined
  return resolved instanceof MeshError ? undefined : resolved
}

/** Throws unless each permission is held by the caller's token or by the token that registered the proxy. */
function demandOfProxy(call: Call, permissions: readonly Permission[]): void {
  const registrar = registrarOf(call)
  call.caller.demandAll(permissions.filter(each => !registrar || !isGranted(registrar.authorizer, each)))
}

/** Records a refusal for the traffic summary, because the refused proxy cannot report anything itself. */
function noteRefused(asked: Asked<PartitionParts>, isForRelease = false): void {
  const { proxyId, node } = proxyOf(asked)
  asked.agent.traffic.refusals.note(askedKey(asked), node, asked.unfiltered.serviceOf(node, proxyId), isForRelease)
}

function askedKey(asked: Asked): string {
  const { proxyId, node } = proxyOf(asked)
  return proxyKey(asked.query.get(proxyNode) || node, proxyId)
}

function tooOld(call: Call): MeshError {
  return new MeshError('conflict', tooOldText(`The proxy ${proxyOf(call).proxyId} or its agent`))
}

const catchUpMs = 2000

/**
 * Waits until this server has the revision that the proxy already holds, so that the proxy never gets older rules. After a restore on a new
 * server, the store itself may be behind the proxy. In that case, catching up with the store succeeds, and the snapshot is sent anyway.
 */
async function reachHeldRevision(call: Call): Promise<void> {
  const { unfiltered } = call
  const caughtUp = Number(call.header(heldRevisionHeader)) > unfiltered.revision && unfiltered.catchUp()
  const late = () => new MeshError('unavailable', 'this server is cut off from the store, and has older rules than the proxy')
  if (caughtUp) await inTime(systemClock, catchUpMs, caughtUp, late)
}

async function snapshot(call: Call): Promise<RawReply> {
  await reachHeldRevision(call)
  const { proxyId, node, isOwn } = proxyOf(call)
  const { snapshots, localAgent, proxyNodes, traffic } = call.agent
  if (!snapshots.knows(proxyId, node)) throw unknownProxy(call)
  const capabilities = capabilitiesOf(name => call.header(name))
  if (isTooOld(protocolOf(capabilities))) {
    noteRefused(call, true)
    throw tooOld(call)
  }
  const [trustDomain, generation] = call.header(heldGenerationHeader)?.split(' ') ?? []
  if (trustDomain === call.agent.ca.trustDomain && Number(generation) > call.unfiltered.generation)
    traffic.refusals.noteReplaced(Number(generation))
  const isLocalProxy = isOnHostOfAgent(call)
  if (isLocalProxy && call.unfiltered.serviceOf(node, proxyId)?.runsElsewhere)
    throw new MeshError(
      'not-found',
      `another host registered ${proxyId} without node:write; run its proxy there, or register it from this host`,
    )
  return {
    kind: 'stream',
    status: 200,
    headers: { 'Content-Type': 'application/x-ndjson', 'Cache-Control': 'no-store' },
    start(response) {
      const view = viewOf(call)
      let authorized = view()
      const expose = isOwn ? localAgent?.followExposure(proxyId) : undefined
      const deltas = call.header(deltasHeader) === undefined ? undefined : new DeltaWriter()
      let hasChecks = false
      let confirming: ReturnType<Confirmations['follow']> | undefined
      let asking: ReturnType<ProxyQueries['follow']> | undefined
      // Reauthorize before sending: the change that revokes the token may wake the snapshot stream first. The proxy would then keep the
      // empty plan of a token that may read nothing.
      const send = (lines: SnapshotLine[]) => {
        if (view() !== authorized && !isStillAllowed(call)) return void response.destroy()
        authorized = view()
        writeLines(
          response,
          deltas ? lines.map(line => deltas.shorten(line)) : lines,
          asksOf(call, proxyKey(node, proxyId), confirming?.ask(), asking?.ask()),
        )
        for (const line of lines) if (line.kind === 'self') hasChecks = line.value?.exposedChecks !== undefined
        expose?.(hasChecks)
      }
      const names = parseNames(call.header(namesHeader))
      const traits = { isLocalProxy, lacksHostSource: !capabilities.has('host-source'), isOutdated: isOutdated(capabilities) }
      const stream = snapshots.stream(proxyId, send, { view, node, held: call.header(heldSnapshotHeader), names, ...traits })
      // The proxy was deregistered since the check above. It reconnects and then gets the error.
      if (!stream) return void response.end()
      const { socket } = response
      // Any service may request a client-only snapshot (for an unregistered sidecar that only makes calls) for any node, so such a stream
      // does not show that the node is alive.
      const streaming = isOwn || clientOnlyService(proxyId) ? undefined : proxyNodes.streaming(node)
      traffic.refusals.forget(proxyKey(node, proxyId))
      const following = traffic.reports.follow(proxyKey(node, proxyId), capabilities)
      // This is undefined for a client-only sidecar, which has no registration and enforces only `imported-services` entries.
      const registered = call.unfiltered.serviceOf(node, proxyId)
      const process = call.header(confirmsHeader)?.slice(0, 64)
      const facts = {
        accessorId: call.caller.accessorId,
        process: process ?? '',
        nodeId: call.unfiltered.node(node).value?.id ?? '',
        isEnvoy: capabilities.has('envoy'),
        capabilities: [...capabilities],
      }
      const flush = process === undefined ? undefined : () => stream.flush()
      const service = clientOnlyService(proxyId)
      const proxy = registered ? proxyNames(node, registered) : service && { proxyId, node, service, kind: 'sidecar' as const }
      if (proxy) confirming = traffic.confirmations.follow({ ...proxy, ...facts }, flush, stream)
      if (proxy && registered && isLocalProxy && !isXdsClient(capabilities)) asking = traffic.queries.follow(proxy, () => stream.flush())
      const release = proxy ? recordHolder(call, proxy, facts.process, capabilities.has('cached-plan')) : undefined
      const replaced = isOwn ? localAgent?.tokens?.onReplaced(proxyId, call.token, () => response.destroy()) : undefined
      // When a proxy is killed, this connection is the first to close, so run its health checks at once.
      const onClose = () => {
        stream.close()
        following.close()
        confirming?.close()
        asking?.close()
        replaced?.close()
        release?.(isClosedByClient(socket))
        if (isOwn) localAgent?.runChecksNow(proxyId)
        streaming?.end(isClosedByClient(socket))
      }
      if (response.destroyed) onClose()
      else response.once('close', onClose)
    },
  }
}

async function changeNames(call: Call) {
  const { snapshots, others } = call.agent
  const change = reportOf(call, NameChange)
  if (snapshots.changeNames(change)) return json({})
  // Behind a load balancer, another server may have the stream.
  const answers = await others?.ask(serverApi.names, NamesChanged, change)
  if ([...(answers?.values() ?? [])].some(each => each.isAccepted)) return json({})
  throw new MeshError('conflict', namesRefusal)
}

function isOnHostOfAgent(call: Call): boolean {
  return call.origin.kind === 'node' ? call.header(remoteProxyHeader) === undefined : isFromThisHost(call.origin, headersOf(call))
}

/** Whether the proxy closed the connection. False if this server closed it, because the server is stopping or the token was revoked. */
function isClosedByClient(socket: Socket | null): boolean {
  return socket !== null && (socket.readableEnded || socket.errored !== null)
}

/**
 * Returns a function that gives the token's current permissions; the stream calls it for each change. A deleted token may read nothing
 * until its stream is closed. The function returns the same object while nothing has changed, so that the proxy's resources are not
 * rebuilt.
 */
function viewOf(call: Call): () => TokenView {
  const { token, caller } = call
  const { resolver } = call.agent
  let known: { registrar: Resolved | undefined; resolved: Resolved | MeshError; mode: AclMode; view: TokenView } | undefined
  return () => {
    const { mode } = resolver
    if (mode === 'off') return unrestricted
    const resolved = resolver.resolve(token)
    const registrar = registrarOf(call)
    if (known?.resolved === resolved && known.registrar === registrar && known.mode === mode) return known.view
    const overlooks = mode === 'report'
    const isUnknown = resolved instanceof MeshError
    const view: TokenView = {
      authorizer: isUnknown ? denyAllAuthorizer : registrar ? eitherOf(resolved.authorizer, registrar.authorizer) : resolved.authorizer,
      topics: isUnknown ? caller.topics : [...resolved.topics, ...(registrar?.topics ?? [])],
      overlooks,
      // An unknown token is already recorded as such, so its missing permissions are recorded only in the mode `report`.
      ...((overlooks || !isUnknown) && { onHidden: missing => caller.onHidden(missing) }),
    }
    known = { resolved, registrar, mode, view }
    return view
  }
}

function asksOf(call: Call, key: string, confirm: string | undefined, queries: object | undefined): Asks | undefined {
  const traffic = call.agent.traffic.reports.askOf(key)
  const taps = call.agent.traffic.taps.askOf(() => serviceOfProxy(call))
  return (traffic ?? taps ?? confirm ?? queries) ? { traffic, taps, confirm, queries } : undefined
}

function writeLines(response: ServerResponse, lines: SnapshotLine[], asks: Asks | undefined): void {
  if (response.destroyed) return
  if (response.writableLength > httpLimits.streamBufferBytes) return void response.destroy()
  response.write(lines.map(line => snapshotText(asks && line.kind === 'sync' ? { ...line, asks } : line)).join(''))
}

/** Throws unless the proxy is a terminating gateway that links the service, and its token has `service:write` for that service. */
function linkedService(call: Call, name: string): string {
  const { proxyId, node } = proxyOf(call)
  if (!call.agent.snapshots.knows(proxyId, node)) throw unknownProxy(call)
  const service = call.agent.snapshots.linkedService(proxyId, node, name)
  if (service === undefined)
    throw badRequest(
      `${proxyId} is not a terminating gateway that links ${JSON.stringify(name)}: add the service to the gateway's terminating-gateway entry`,
    )
  demandOfProxy(call, [{ resource: 'service', access: 'write', name: service }])
  return service
}

async function sign(call: Call) {
  const { csr, service, partition } = decodeBody(call.body, SignRequest, { prefix: 'Request decode failed' })
  const own = call.unfiltered.partitionName
  // A refused proxy keeps its last rules, so it must not outlive its certificate.
  if (call.agent.traffic.refusals.isTooOld(askedKey(call))) throw tooOld(call)
  if (partitionOf(partition) !== own)
    throw badRequest(`this proxy is registered in the partition ${own}, but asked for a certificate of another`)
  const { ca, config } = call.agent
  const marks = marksOf(call, proxyOf(call))
  if (service)
    return signed(await ca.signCsr(csr, serviceId(ca.trustDomain, config.datacenter, linkedService(call, service), own), [], marks))
  const { proxyId, node } = proxyOf(call)
  const self = call.agent.snapshots.snapshot(proxyId, node)?.value.find(each => each.kind === 'self')
  if (self?.kind !== 'self' || self.value === null) throw unknownProxy(call)
  const registered = call.unfiltered.serviceOf(node, proxyId)
  demandOfProxy(call, kindPermissions(self.value.kind, registered?.service))
  const leaf = await call.agent.ca.signCsr(csr, self.value.spiffeId, self.value.dnsNames, marks)
  call.agent.acl.denials.noteCertificate(self.value.proxyId, leaf.validBeforeMs)
  call.agent.traffic.reports.noteCertificate(proxyKey(node, proxyId), leaf.validBeforeMs)
  return signed(leaf)
}

function signed(leaf: Omit<SignResponse, 'spiffeId'> & { uri: string }) {
  return json(
    encode(SignResponse, {
      certPem: leaf.certPem,
      spiffeId: leaf.uri,
      validAfterMs: leaf.validAfterMs,
      validBeforeMs: leaf.validBeforeMs,
    }),
  )
}

/**
 * Handles a proxy's report that it is listening. If this agent runs the health checks of the proxy and its app, they run now. Responds once
 * the service's callers have the result, so that the next call succeeds, or after `maxServingMs`.
 */
async function serving(call: CommonCall) {
  const { proxyId, node, isOwn } = proxyOf(call)
  const { localAgent } = call.agent
  const tables = call.unfiltered
  if (!tables.serviceOf(node, proxyId)) throw unknownProxy(call)
  const appId = tables.serviceOf(node, proxyId)?.proxy.destinationServiceId ?? ''
  if (isOwn) for (const id of [proxyId, appId]) if (id !== '') localAgent?.runChecksNow(id)
  const untilMs = performance.now() + maxServingMs
  while (!isSettled(tables.checksOfInstance(node, proxyId), tables.checksOfInstance(node, appId))) {
    const leftMs = untilMs - performance.now()
    const { topics } = tables.checksOfNode(node)
    if (leftMs <= 0 || !(await tables.waitFor(topics, tables.revision, leftMs, call.signal))) return json({})
  }
  // Changes are batched for `coalesceMs`, so after this delay the last change has been sent to every proxy.
  await delay(coalesceMs)
  return json({})
}

/**
 * Returns the local service that a SPIFFE ID names. Undefined for callers from peers and other partitions, which are denied by default in
 * every ACL mode.
 */
export function localCaller({ agent, unfiltered }: Call, uri: string): string | undefined {
  const id = parseSpiffeId(uri)
  const isLocal = id?.kind === 'service' && id.trustDomain === agent.ca.trustDomain && id.partition === unfiltered.partitionName
  return isLocal ? id.service : undefined
}

/** Records a call that no intention matches, so that `isthmus acl report` and `isthmus intention suggest` can show it. */
async function defaultCall(call: Call) {
  const { caller: uri, service } = decodeBody(call.body, DefaultCall, { prefix: 'Request decode failed' })
  const caller = localCaller(call, uri)
  const destination = service ? linkedService(call, service) : serviceOfProxy(call)
  if (destination === undefined) throw unknownProxy(call)
  if (caller === undefined) return json({})
  const { acl, observations } = call.agent
  const isDenied = acl.defaultIntentionPolicy === 'deny'
  if (acl.mode === 'report' || (acl.mode === 'enforce' && isDenied)) acl.denials.noteCall(caller, destination, isDenied)
  // Skip pods: their sidecars report each call with its outcome, which depends on the Kubernetes namespace.
  if (!call.unfiltered.checkOf(proxyOf(call).node, podCheck.checkId)) {
    const seen = { caller, hasIntention: false, isRefused: isDenied, lastMs: observations.nowMs() }
    // Ignore a failed write: after an error response, the proxy would report each further call and flood a server whose store is failing.
    // It repeats the report in 30 s anyway.
    await observations.note(destination, [{ kind: 'call', ...seen }]).catch(() => {})
  }
  return json({})
}

/** Parses a proxy's report. `decodeBody` is not used, because it would refuse fields that newer proxies add. */
export function reportOf<T>(call: Call, schema: ZodType<T>): T {
  if (serviceOfProxy(call) === undefined) throw unknownProxy(call)
  const parsed = parseJson(call.body)
  if (!parsed.ok) throw badRequest(`Request decode failed: ${parsed.error}`)
  const { data, error } = schema.safeParse(parsed.value)
  if (error) throw badRequest(`Request decode failed: ${error.issues[0]!.path.join('.')}: ${error.issues[0]!.message}`)
  return data
}

function tapReport(call: Call) {
  const { proxyId: proxy, node } = proxyOf(call)
  const { tap, isFirst, events, skipped } = reportOf(call, TapReport)
  const reader = call.agent.traffic.taps.readerOf(tap, serviceOfProxy(call)!)
  if (reader === undefined) throw new MeshError('not-found', 'no such tap is open for the service of this proxy')
  const lines = events.map((request): TapLine => ({ kind: 'request', node, proxy, request }))
  if (isFirst) lines.unshift({ kind: 'attached', node, proxy })
  if (skipped > 0) lines.push({ kind: 'skipped', node, proxy, count: skipped })
  reader.write(lines)
  return json({})
}

function trafficReport(call: Call) {
  const { proxyId, node } = proxyOf(call)
  call.agent.traffic.reports.take(proxyKey(node, proxyId), reportOf(call, TrafficReport), call.body.length, serviceOfProxy(call))
  return json({})
}

async function foundWay(call: Call) {
  const { proxyId, node } = proxyOf(call)
  const found = reportOf(call, FoundWay)
  if (call.unfiltered.serviceOf(node, proxyId)?.kind !== 'mesh-gateway') throw badRequest(`${proxyId} is not a mesh gateway`)
  await call.agent.peerings.noteWay({ ...found, gateway: `${node}/${proxyId}` })
  return json({})
}

async function metricsPort(call: Call) {
  const { proxyId, node } = proxyOf(call)
  if (!call.unfiltered.serviceOf(node, proxyId)) throw unknownProxy(call)
  await call.agent.catalog.metricsPorts.note({ node, proxyId, port: reportOf(call, MetricsPortReport).port })
  return json({})
}

async function stopping(call: Call) {
  const { proxyId, node } = proxyOf(call)
  const proxy = call.unfiltered.serviceOf(node, proxyId)
  if (!proxy) throw unknownProxy(call)
  await call.agent.drains.noteStop(node, proxy)
  return json({})
}

const maxServingMs = 2000

/**
 * True if the proxy is healthy, or if only its app keeps it unhealthy: a check of the app has failed, or is a TTL check that awaits the
 * app's update.
 */
function isSettled(own: readonly HealthCheck[], app: readonly HealthCheck[]): boolean {
  const isCritical = ({ status }: HealthCheck) => status === 'critical'
  return !own.some(isCritical) || app.some(each => isCritical(each) && (each.output !== '' || each.type === 'ttl'))
}

export const internalRoutes: Route[] = [
  ...proxyNodeRoutes,
  hostSidecarsRoute,
  confirmRoute,
  ...proxyQueryRoutes,
  accessRulesRoute,
  route('PUT', '/v1/internal/isthmus/tap/:proxy', {
    scope: 'partition',
    needs: permission('service', 'write', serviceOfProxy),
    body: 'bytes',
    what: 'a proxy reports the requests that a tap asks for',
    handler: tapReport,
    takes: [proxyNode],
    agentLocal: true,
    relayed: true,
    atLeader: true,
    mayLag: true,
    directOnly,
  }),
  route('PUT', '/v1/internal/isthmus/traffic/:proxy', {
    scope: 'partition',
    needs: permission('service', 'write', serviceOfProxy),
    body: 'bytes',
    bodyLimit: reportLimits.bytes,
    what: 'a proxy reports its traffic of the last seconds',
    handler: trafficReport,
    takes: [proxyNode],
    agentLocal: true,
    relayed: true,
    mayLag: true,
    directOnly,
  }),
  route('PUT', '/v1/internal/isthmus/default-call/:proxy', {
    scope: 'partition',
    needs: permission('service', 'write', serviceOfProxy),
    body: DefaultCall,
    what: 'reports a call to the service of a proxy that no intention matches',
    handler: defaultCall,
    takes: [proxyNode],
    agentLocal: true,
    relayed: true,
    directOnly,
  }),
  route('PUT', '/v1/internal/isthmus/way/:proxy', {
    scope: 'partition',
    needs: permission('service', 'write', serviceOfProxy),
    body: 'bytes',
    what: 'a mesh gateway reports whether calls to a peer are direct or use reverse sessions',
    handler: foundWay,
    takes: [proxyNode],
    agentLocal: true,
    relayed: true,
    directOnly,
  }),
  route('PUT', '/v1/internal/isthmus/metrics-port/:proxy', {
    scope: 'partition',
    needs: permission('service', 'write', serviceOfProxy),
    body: 'bytes',
    what: 'a proxy reports the free port that it has taken for its metrics',
    handler: metricsPort,
    takes: [proxyNode],
    agentLocal: true,
    relayed: true,
    directOnly,
  }),
  route('PUT', '/v1/internal/isthmus/stopping/:proxy', {
    scope: 'partition',
    needs: permission('service', 'write', serviceOfProxy),
    what: 'the last gateway or instance reports that it is stopping, and so becomes a last resort',
    handler: stopping,
    takes: [proxyNode],
    agentLocal: true,
    relayed: true,
    directOnly,
  }),
  route('GET', '/v1/internal/isthmus/snapshot/:proxy', {
    scope: 'partition',
    needs: permission('service', 'write', serviceOfProxy),
    what: 'streams the configuration of a proxy as JSON lines',
    handler: snapshot,
    onRefused: asked => noteRefused(asked),
    takes: [proxyNode],
    agentLocal: true,
    relayed: true,
    directOnly,
    plain: true,
  }),
  route('PUT', '/v1/internal/isthmus/names/:proxy', {
    scope: 'partition',
    needs: permission('service', 'write', serviceOfProxy),
    body: 'bytes',
    bodyLimit: nameLimits.changeBytes,
    what: 'a sidecar changes the names that its snapshot stream follows',
    handler: changeNames,
    takes: [proxyNode],
    agentLocal: true,
    relayed: true,
    directOnly,
  }),
  route('PUT', '/v1/internal/isthmus/sign/:proxy', {
    scope: 'partition',
    needs: permission('service', 'write', serviceOfProxy),
    body: SignRequest,
    what: 'signs the certificate request of a proxy',
    handler: sign,
    takes: [proxyNode],
    agentLocal: true,
    relayed: true,
    directOnly,
  }),
  route('PUT', '/v1/internal/isthmus/serving/:proxy', {
    scope: 'partition',
    needs: permission('service', 'write', serviceOfProxy),
    what: 'a proxy reports that it listens: runs its health checks at once',
    handler: serving,
    takes: [proxyNode],
    agentLocal: true,
    directOnly,
  }),
]
