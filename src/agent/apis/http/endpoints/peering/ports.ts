/** /v1/isthmus/ports: opens a port of this agent's host that leads to a peer's service, or closes such ports. See agent/operations/apps/README.md. */
import { setTimeout as delay } from 'node:timers/promises'
import * as z from 'zod'
import { advised, isthmus } from '../../../../../lib/text/advice.ts'
import { Upstream } from '../../../../../mesh/catalog/service.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { hostPort, isLoopbackHost } from '../../../../../lib/net/address.ts'
import { importedOrigins } from '../../../../../mesh/authorization/imports.ts'
import { allowedOrigins, portLine, portTarget } from '../../../../../mesh/catalog/managed-service.ts'
import { hostService } from '../../../../../mesh/catalog/single-host.ts'
import { pagesText } from '../../../../../mesh/match/allowed-origin.ts'
import { siteUrl } from '../../../../../mesh/names/partner-sites.ts'
import { nameKey, isSameName, sidecarId } from '../../../../../mesh/names/service-name.ts'
import { type Difference, type Statement, diffed, differences, joinedDiffs } from '../../../../../mesh/sharing/differences.ts'
import { portStatement } from '../../../../../mesh/sharing/import-items.ts'
import { PortRemoval, PortRequest, type PortResult, portsPath } from '../../../../../wire/sharing/apps.ts'
import { proxyKey } from '../../../../../wire/proxies/traffic-report.ts'
import { demandFreePort, findFreePort, isAutoPort, isPortOpen, requestedPort } from '../../../../operations/apps/local-port.ts'
import { storedImportsOf } from '../../../../state/catalog/tables/stored-imports.ts'
import { demandManagedName } from '../../../../mesh/sharing/apps.ts'
import { importServices } from '../../../../mesh/sharing/import.ts'
import { demandPreviewed, previewedWithdrawal } from '../../../../mesh/sharing/previewed.ts'
import { closedPortDiff, unimportServices } from '../../../../mesh/sharing/unimport.ts'
import { listenOf, peerMetaOf, peerProtocol } from '../../../../mesh/snapshots/upstreams.ts'
import { reportAccess } from '../../../../operations/access/report.ts'
import { sharingParts } from '../../../../operations/access/sharing-source.ts'
import { askedNode } from '../../asked-agent.ts'
import { blockedWith, clusterStep, refuseEnvoy, demandRegistration, demandConnectedSidecar } from '../../cluster-step.ts'
import { badRequest } from '../../errors.ts'
import { permission } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route, type LocalCall } from '../../route.ts'

const texts = { prefix: 'Request decode failed' }

const importStep = clusterStep(
  '/v1/internal/isthmus/port',
  { needs: permission('mesh', 'read'), what: 'a client agent stores the import of its port' },
  z.object({ request: PortRequest, port: Upstream, before: Upstream.optional(), isHeld: z.boolean() }),
  async (call, { request, port, before, isHeld }): Promise<PortResult> => {
    const { service, callers, hosts, dryRun } = request
    const removesOrigins = request.allowedOrigins?.length === 0 && !request.keepsImportedOrigins
    const { unfiltered: tables, agent, caller } = call
    const peer = port.destinationPeer ?? ''
    caller.demand('service', 'write', hostService)
    demandManagedName(hostService, tables)
    if (!dryRun) await demandConnectedSidecar(call, hostService)
    if (allowedOrigins(port)?.includes('*') === false)
      await refuseEnvoy(call, hostService, "would let other partners' web pages use the port")
    if (isHeld && !dryRun) await demandBound(call, port)
    const review = (changes: Difference[]) => {
      if (changes.length > 0) caller.demand('mesh', 'write')
      if ([undefined, 'DELETING'].includes(tables.peering(peer).value?.state))
        throw badRequest(advised`There is no peer ${peer}. "isthmus peering list" shows the names, and "${isthmus`accept FILE`}" adds one.`)
      if (!dryRun && tables.pendingChanges.get(askedNode(call), hostService).value?.closedPorts?.includes(portTarget(port)))
        throw new MeshError('conflict', `Another command has just closed the port of ${portTarget(port)}. To open it, repeat this one.`)
      demandPreviewed(request.previewed, 'entries', changes)
    }
    const imported = await importServices(
      {
        targets: [{ peer, services: [service] }],
        callers: [hostService, ...callers],
        hosts,
        origins: removesOrigins ? [] : undefined,
        keepsOtherCallers: callers.length === 0,
        isDryRun: dryRun,
      },
      sharingParts(call),
      review,
    )
    if (!dryRun) for (const each of [before ?? [], port].flat()) await agent.portOwners.record(each)
    const isUnguarded = allowedOrigins(port)?.length && peerMetaOf(tables.connectInstances(service, peer).value)?.protocol === 'tcp'
    const Warnings = isUnguarded
      ? [`${portTarget(port)} is a tcp service, so its port refuses no web page, and --allow-origin has no effect`]
      : []
    if (removesOrigins && !dryRun) {
      const staying = importedOrigins(storedImportsOf(peer, tables), service, peer)
      if (staying.length > 0) Warnings.push(`a wider import still lets ${pagesText(staying)} call ${portTarget(port)}`)
    }
    const URL = siteUrl({ service, peer, protocol: peerProtocol(service, peer, tables) }, listenOf(port))
    return {
      ...diffed(imported.differences),
      Warnings,
      URL,
      Access: dryRun ? undefined : await reportAccess(call, { services: [hostService] }),
    }
  },
)

const numberStep = clusterStep(
  '/v1/internal/isthmus/port-number',
  { needs: permission('mesh', 'write'), what: 'a client agent reserves a port for `import --listen auto`' },
  z.object({ port: Upstream, busy: z.array(z.number()), dryRun: z.boolean().optional() }),
  async ({ agent: { portOwners } }, { port, busy, dryRun }) => {
    // Another host may reserve the chosen port first.
    for (;;) {
      const localBindPort = await portOwners.choose(port, new Set(busy))
      if (dryRun || (await portOwners.record({ ...port, localBindPort }))) return localBindPort
    }
  },
)

/** How long a sidecar may take to report its ports, and to try them after its start. */
const reportMs = 5000
const bindingMs = 20_000

/** Another program may have taken a registered port while its sidecar was stopped. Only the sidecar knows whose socket it is. */
async function demandBound(call: Call, port: Upstream): Promise<void> {
  const [key, beganMs] = [proxyKey(askedNode(call), sidecarId(hostService)), performance.now()]
  const isOfPort = ({ service, peer }: { service: string; peer: string }) => isSameName(`${service}@${peer}`, portTarget(port))
  let [isTaken, wasBinding] = [false, false]
  for (let waitedMs = 0; waitedMs < (wasBinding && !isTaken ? bindingMs : reportMs); waitedMs = performance.now() - beganMs) {
    const { heard } = await call.agent.traffic.scene()
    const fresh = heard.flatMap(each => each.reports).filter(each => each.proxy === key && each.ageMs <= waitedMs)
    const complete = fresh.filter(({ report }) => !report.isBinding)
    if (complete.some(({ report }) => !report.unbound?.some(isOfPort))) return
    // The report may have been on its way while the sidecar bound the port, so wait for a later one.
    isTaken ||= complete.length > 0
    wasBinding ||= complete.length < fresh.length
    await delay(100)
  }
  if (isTaken)
    throw new MeshError(
      'conflict',
      `Another program has taken port ${port.localBindPort}, and gets the calls to ${portTarget(port)}. Stop it, or choose another --listen.`,
    )
  if (wasBinding)
    throw new MeshError(
      'unavailable',
      `The sidecar has not opened port ${port.localBindPort} yet. Its log has the cause; then repeat this command.`,
    )
}

async function put(call: LocalCall) {
  const request = decodeBody(call.body, PortRequest, texts)
  const { managed } = call.agent
  demandRegistration(call, hostService)
  if (![request.service, request.peer].every(each => /^[^*,@\s]+$/.test(each)))
    throw badRequest(advised`A port leads to one service. Write it as: ${isthmus`import SERVICE@PEER --listen PORT`}`)
  const target = portTarget({ destinationName: request.service, destinationPeer: request.peer })
  return managed.operate(hostService, call.token, async () => {
    const present = managed.proxyOf(hostService)?.upstreams ?? []
    const before = present.find(each => portTarget(each) === target)
    const port = requestedPort(request, before)
    const isHeld = before?.localBindPort === port.localBindPort
    const store = (dryRun: boolean) => importStep.run(call, { request: { ...request, dryRun }, port, before, isHeld })
    const planned = await store(true)
    if (isAutoPort(request.listen) && !before) {
      call.caller.demand('mesh', 'write')
      port.localBindPort = await findFreePort(managed, busy => numberStep.run(call, { port, busy, dryRun: request.dryRun }))
    }
    const ofPort = differences(before ? statementsOf(before) : [], statementsOf(port))
    demandPreviewed(request.previewed, 'host', ofPort)
    const Warnings = [...planned.Warnings, ...(await demandFreePort(port, managed))]
    const steps = { isOpen: () => isPortOpen(port), commit: () => store(false) }
    const { Access, URL, ...imported } = request.dryRun
      ? { ...planned, URL: undefined }
      : await managed.commitPort(port, call.token, call.signal, steps)
    if (!isLoopbackHost(port.localBindAddress!))
      Warnings.push(
        `anyone who reaches ${hostPort(port.localBindAddress!, port.localBindPort!)} can call ${target} as this cluster, without credentials`,
      )
    return json({
      ...joinedDiffs(imported, diffed(ofPort)),
      Warnings,
      Access,
      Port: portLine(port),
      URL,
    } satisfies PortResult)
  })
}

function statementsOf(port: Upstream): Statement[] {
  const origins = allowedOrigins(port) ?? []
  const open = portStatement(port)
  return [open, ...origins.map(Origin => ({ ...open, Origin, Text: `${pagesText([Origin])} may call ${portTarget(port)}` }))]
}

async function remove(call: Call) {
  const { peer, services, dryRun, previewed } = decodeBody(call.body, PortRemoval, texts)
  if (peer === '') throw badRequest('name the peer')
  const withdrawals = [{ peer: nameKey(peer), services, callers: [hostService] }]
  const review = previewedWithdrawal(previewed, askedNode(call))
  const { closed, ...withdrawn } = await unimportServices({ withdrawals, isDryRun: dryRun, review }, sharingParts(call))
  return json({
    ...diffed([...withdrawn.differences, ...closedPortDiff(closed, askedNode(call))]),
    Warnings: [],
    Closed: closed.map(each => each.port.destinationName),
    Access: dryRun ? undefined : await reportAccess(call, { services: [hostService], hasClosed: closed.length > 0 }),
  } satisfies PortResult)
}

const isBlocked = blockedWith('/v1/config', '/v1/agent/service/register')

export const portRoutes: Route[] = [
  route('PUT', portsPath, {
    needs: permission('mesh', 'read'),
    body: PortRequest,
    what: "opens a port for a peer's service; also needs service:write for `host`, and mesh:write to import",
    handler: put,
    agentLocal: true,
    isBlocked,
  }),
  route('DELETE', portsPath, {
    scope: 'partition',
    needs: permission('mesh', 'write'),
    body: PortRemoval,
    what: "closes the ports of all hosts for a peer's services, and withdraws their imports",
    handler: remove,
    isBlocked: blockedWith('/v1/config'),
  }),
  numberStep.route,
  { ...importStep.route, isBlocked: blockedWith('/v1/config') },
]
