/** /v1/isthmus/apps: shares a running app of this agent's host, or removes it. agent/operations/apps/README.md explains the steps. */
import { avoidsHostAddress, exportedSince } from '../../../../state/catalog/entries/dial-address.ts'
import { fallbackProblem } from '../../../../mesh/sharing/app-reach.ts'
import { hostRouteOf } from '../../../../../lib/dial/host-source.ts'
import * as z from 'zod'
import { MeshError } from '../../../../../lib/errors.ts'
import { type HostPort, hostPort } from '../../../../../lib/net/address.ts'
import { addWarnings, advised, isthmus, isthmusThere } from '../../../../../lib/text/advice.ts'
import { hasMoved } from '../../../../../mesh/access/share-app.ts'
import { parseAppUrl } from '../../../../../mesh/catalog/app-url.ts'
import { App, withChange, appPortOf, appTlsOf } from '../../../../../mesh/catalog/managed-service.ts'
import { NodeService, ProxyConfig } from '../../../../../mesh/catalog/service.ts'
import { hostService } from '../../../../../mesh/catalog/single-host.ts'
import { hostSource, sourceAddressMeta } from '../../../../../mesh/catalog/source-address.ts'
import { isHttpLike, isHttp2 } from '../../../../../mesh/config/protocol.ts'
import { hostHeaderOf } from '../../../../../mesh/match/host-rewrite.ts'
import { diffed, differences, joinedDiffs } from '../../../../../mesh/sharing/differences.ts'
import { EntrySet } from '../../../../../mesh/validation/entry-set.ts'
import { AppRemoval, AppRequest, appsPath } from '../../../../../wire/sharing/apps.ts'
import { type ShareResult, sharesPath } from '../../../../../wire/sharing/shares.ts'
import { appStatements, appNotes } from '../../../../operations/apps/app-notes.ts'
import { probeApp } from '../../../../operations/apps/probe.ts'
import { demandAppName, proxyPorts, resolveApp } from '../../../../operations/apps/resolve-app.ts'
import { amqpNotes } from '../../../../mesh/sharing/local-partners.ts'
import { forgetApp, presentApp, sharedAs, otherHosts } from '../../../../mesh/sharing/apps.ts'
import { demandPreviewed } from '../../../../mesh/sharing/previewed.ts'
import { sharingView } from '../../../../mesh/sharing/sharing-view.ts'
import { appOf } from '../../../../mesh/snapshots/sidecar.ts'
import { sharingSource } from '../../../../operations/access/sharing-source.ts'
import { askedNode } from '../../asked-agent.ts'
import { blockedWith, clusterStep, refuseEnvoy, demandRegistration, demandConnectedSidecar } from '../../cluster-step.ts'
import { handlerDemands, permission } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Route, route, type LocalCall } from '../../route.ts'
import { share } from '../../../../operations/access/shares.ts'

const texts = { prefix: 'Request decode failed' }

const shareStep = clusterStep(
  '/v1/internal/isthmus/app',
  { needs: permission('mesh', 'write'), what: 'a client agent stores the share of its app' },
  z.object({ request: AppRequest, app: App }),
  async (call, { request, app }) => {
    const { unfiltered: tables } = call
    const [node, service] = [askedNode(call), request.name]
    if (!request.dryRun) await demandConnectedSidecar(call, service)
    if (parseAppUrl(app.url).scheme === 'https') await refuseEnvoy(call, service, 'cannot reach an https:// app')
    const [before, formerProtocol] = [presentApp(node, service, tables), tables.protocol(service).value]
    const proxy = withChange(before ?? ProxyConfig.parse({}), { app })
    const ofApp = differences(before ? appStatements(service, before, formerProtocol) : [], appStatements(service, proxy, ''))
    demandPreviewed(request.previewed, 'host', ofApp)
    const { result, changes } = await share(call, { ...request, services: [service], hosted: { node, app } })
    const changed = new EntrySet(changes.map(each => each.after)).get('service-defaults', service)
    const defaults = changed ?? tables.configEntry('service-defaults', service).value!
    const sidecar = NodeService.parse({ kind: 'connect-proxy', id: '', service, proxy })
    Object.assign(result, joinedDiffs(diffed(ofApp), result))
    result.Warnings.push(...amqpNotes([{ service: sidecar }]))
    for (const other of otherHosts(node, service, tables))
      addWarnings(
        result,
        `${service} also runs on ${other}, which gets a part of the calls on the same terms; if the app has moved, run there: ${isthmusThere`remove-app ${service}`}`,
      )
    if (before && (hasMoved({ service, app, before }) || formerProtocol !== defaults.protocol)) {
      const now = `${appTlsOf(proxy) ? 'https' : defaults.protocol} at ${hostPort(app.address, appPortOf(proxy)!)}`
      result.Warnings.push(
        `the app of ${service} ${request.dryRun ? 'would change' : 'has changed'} for all its callers: it is now ${now}${isHttpLike(formerProtocol) ? '' : ', which ends their open connections'}`,
      )
      if (isHttp2(formerProtocol) !== isHttp2(defaults.protocol ?? ''))
        result.Warnings.push("calls can fail until the callers' sidecars have received the new protocol")
      result.ReplacesTerms = true
    }
    const target = {
      ...appOf(sidecar, defaults.meta?.[sourceAddressMeta]),
      avoidsHostAddress: avoidsHostAddress(defaults, defaults.protocol ?? '', exportedSince(service, tables) ?? 'new'),
    }
    return { result, target, host: hostHeaderOf(defaults) }
  },
)

async function put(call: LocalCall) {
  const request = decodeBody(call.body, AppRequest, texts)
  const { name } = request
  const { managed } = call.agent
  demandAppName(name)
  demandRegistration(call, name)
  const url = parseAppUrl(request.url)
  return managed.operate(name, call.token, async () => {
    await demandTokenChange(call, name, true)
    const { app, local } = await resolveApp(request, managed.proxyOf(name), await ownPorts(call))
    // The given CA may come with a private key, which must not leave this host.
    const store = (dryRun: boolean) => shareStep.run(call, { request: { ...request, ca: undefined, dryRun }, app })
    const planned = await store(true)
    const warnings = await probeApp(planned.target, url, planned.host || url.site).catch((error: unknown) => {
      if (!request.mayBeDown || !(error instanceof MeshError) || error.reason !== 'tcp') throw error
      return [`nothing listens at ${url.url} yet, so calls to ${name} fail until the app has started`]
    })
    const isFallback = planned.target.sourceAddress === hostSource && (await hostRouteOf(planned.target)) === 'host-address-as-fallback'
    const notes = [
      ...warnings,
      ...(isFallback ? [Object.values(fallbackProblem(name)).join(' ')] : []),
      ...appNotes(app, local, planned.host, managed),
    ]
    const { result } = request.dryRun ? planned : await managed.commitApp(name, call.token, call.signal, () => store(false))
    if (!request.dryRun && !request.mayBeDown) await managed.demandHealthy(name, call.signal)
    return json({ ...result, Warnings: [...result.Warnings, ...notes] } satisfies ShareResult)
  })
}

const removalStep = clusterStep(
  '/v1/internal/isthmus/app-removal',
  { needs: handlerDemands('service:write for the app'), what: 'a client agent removes the settings of its app' },
  AppRemoval,
  async (call, { name, dryRun }) => {
    const { unfiltered: tables, agent, caller } = call
    caller.demand('service', 'write', name)
    const protocol = tables.protocol(name).value
    const isLast = otherHosts(askedNode(call), name, tables).length === 0
    const shared = sharedAs(name, sharingView(sharingSource(call)))
    if (dryRun && isLast && shared) {
      const first = shared === name ? 'First run' : `First remove the route from ${shared} to it, or run`
      throw new MeshError('conflict', advised`${name} is still shared, so it was not removed. ${first}: ${isthmus`unshare ${shared}`}`)
    }
    if (!dryRun && !shared) await forgetApp(name, { tables, configEntries: agent.configEntries })
    return { protocol }
  },
)

async function remove(call: LocalCall) {
  const { name, dryRun } = decodeBody(call.body, AppRemoval, texts)
  const { managed } = call.agent
  call.caller.demand('service', 'write', name)
  const present = () => {
    const proxy = name === hostService ? undefined : managed.proxyOf(name)
    if (proxy) return proxy
    throw new MeshError(
      'not-found',
      `This host has no app ${JSON.stringify(name)}. "isthmus status" lists the apps; run the command on the app's host.`,
    )
  }
  present()
  return managed.operate(name, call.token, async () => {
    const proxy = present()
    await demandTokenChange(call, name, false)
    const { protocol } = await removalStep.run(call, { name, dryRun: true })
    if (!dryRun) {
      await managed.remove(name)
      await removalStep.run(call, { name })
    }
    return json({ ...diffed(differences(appStatements(name, proxy, protocol), [])), Warnings: [] } satisfies ShareResult)
  })
}

async function demandTokenChange({ agent, caller }: LocalCall, name: string, isWanted: boolean): Promise<void> {
  if (await agent.managed.sidecarsToken?.wouldChange(name, isWanted)) caller.demandAll([{ resource: 'acl', access: 'write', always: true }])
}

async function ownPorts({ agent, token }: LocalCall): Promise<HostPort[]> {
  const { listeners, ports, advertiseAddr } = agent.config
  // A listener that is configured with port 0 has got another one.
  const chosen = Object.values(ports).flatMap(port => (port && !listeners.some(each => each.port === port) ? { host: '::', port } : []))
  return [...listeners, ...chosen, ...proxyPorts(agent.localAgent.services().values(), advertiseAddr, await agent.centralConfig(token))]
}

export const appRoutes: Route[] = [
  route('PUT', appsPath, {
    needs: permission('mesh', 'write'),
    body: AppRequest,
    what: 'shares an app of this host; also needs service:write, intentions:write, and with `up` acl:write',
    handler: put,
    agentLocal: true,
    isBlocked: blockedWith(sharesPath, '/v1/config', '/v1/agent/service/register'),
  }),
  route('DELETE', appsPath, {
    needs: handlerDemands('service:write for the app, and on a host of `up` acl:write'),
    body: AppRemoval,
    what: "removes an app without shares from this agent's host",
    handler: remove,
    agentLocal: true,
    isBlocked: blockedWith('/v1/config', '/v1/agent/service/deregister/'),
  }),
  { ...shareStep.route, isBlocked: blockedWith(sharesPath, '/v1/config') },
  { ...removalStep.route, isBlocked: blockedWith('/v1/config') },
]
