/** /v1/isthmus/drains: begins, ends and lists drains, and reports the calls that remain. */
import { MeshError } from '../../../../../lib/errors.ts'
import { managementAuthorizer } from '../../../../../mesh/acl/authorizer.ts'
import { isSameName, nameKey } from '../../../../../mesh/names/service-name.ts'
import { drainSubject, type DrainScope } from '../../../../../mesh/routing/drain.ts'
import { chainKinds } from '../../../../../mesh/routing/routed-names.ts'
import { drainCallsPath, DrainRequest, drainsPath, type DrainJson } from '../../../../../wire/peering/drains.ts'
import { mayRead } from '../../../../mesh/traffic/traffic-rows.ts'
import { drainableServices, effectsOf } from '../../../../operations/drain/effects.ts'
import { remainingCalls } from '../../../../operations/drain/remaining-calls.ts'
import { badRequest } from '../../errors.ts'
import { handlerDemands, permission } from '../../needs.ts'
import { json } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Call, type Route, route } from '../../route.ts'

function scopeOf(peer: string | undefined, services: readonly string[] = []): DrainScope {
  return { peer: nameKey(peer ?? ''), services: services.length > 0 ? [...new Set(services.map(nameKey))] : undefined }
}

/** A team may drain its own services, as it may put them into maintenance. Any other drain moves the calls of other teams. */
function demand({ caller }: Call, { peer, services }: DrainScope, access: 'read' | 'write'): void {
  if (peer === '' && services && !caller.authorizer.allows('mesh', access))
    caller.demandAll(services.map(name => ({ resource: 'service', access, name })))
  else caller.demandAll([{ resource: 'mesh', access }])
}

function requestOf(call: Call): { scope: DrainScope; isDryRun: boolean } {
  const { peer, services, dryRun = false } = decodeBody(call.body, DrainRequest, { prefix: 'Request decode failed' })
  if (services?.length === 0) throw badRequest('Services is empty; name the services, or omit the field for all of them')
  const scope = scopeOf(peer, services)
  demand(call, scope, 'write')
  return { scope, isDryRun: dryRun }
}

const serviceKinds = ['service-defaults', 'service-intentions', ...chainKinds] as const

/** Refuses a mistyped name, because its drain would look idle at once. */
function checkNames({ peer, services = [] }: DrainScope, { unfiltered: tables }: Call): void {
  if (peer !== '' && !tables.peering(peer).value)
    throw new MeshError('not-found', `there is no peer ${JSON.stringify(peer)}; "isthmus peering list" shows the names`)
  const known = drainableServices(peer, tables)
  // A service that has stopped can be drained, so that it gets no calls when it starts.
  const hasEntry = (name: string) => peer === '' && serviceKinds.some(kind => tables.configEntry(kind, name).value)
  const unknown = services.find(name => !known.some(each => isSameName(each, name)) && !hasEntry(name))
  if (unknown !== undefined)
    throw new MeshError(
      'not-found',
      `${drainSubject({ peer })} has no instance of ${JSON.stringify(unknown)} in the mesh, so nothing was drained`,
    )
}

function drainsOf({ unfiltered }: Call): DrainJson[] {
  return unfiltered.drains().value.map(({ peer, services, since }) => ({ Peer: peer, Services: services, Since: since }))
}

async function begin(call: Call) {
  const { scope, isDryRun } = requestOf(call)
  const { drains, config, ca } = call.agent
  checkNames(scope, call)
  const Services = effectsOf(scope, { tables: call.unfiltered, datacenter: config.datacenter, trustDomain: ca.trustDomain })
  if (!isDryRun) await drains.begin(scope)
  return json({ Services })
}

async function end(call: Call) {
  const { scope, isDryRun } = requestOf(call)
  const before = call.unfiltered.drain(scope.peer).value
  if (!isDryRun) await call.agent.drains.end(scope)
  return json({ WasDrained: call.unfiltered.drain(scope.peer).value !== before })
}

async function calls(call: Call) {
  const scope = scopeOf(call.query.get('peer'), call.query.all('name'))
  demand(call, scope, 'read')
  const by = call.caller.overlooks ? managementAuthorizer : call.caller.authorizer
  // The callers of a service reveal its intentions.
  const isVisible: Parameters<typeof remainingCalls>[2] = ({ caller, target }) =>
    mayRead(by, target) && (!caller || mayRead(by, caller)) && (target.peer !== '' || by.allows('intention', 'read', target.service))
  return json(remainingCalls(scope, await call.agent.traffic.scene(), isVisible))
}

const needsWrite = handlerDemands('mesh:write, or service:write for the named services of this cluster')

export const drainRoutes: Route[] = [
  route('GET', drainsPath, {
    scope: 'partition',
    needs: permission('mesh', 'read'),
    what: 'lists the drains of this cluster and of its peers',
    handler: call => json(drainsOf(call)),
  }),
  route('PUT', drainsPath, {
    scope: 'partition',
    needs: needsWrite,
    body: DrainRequest,
    what: 'drains this cluster, a peer or some of their services, and lists the calls that move',
    handler: begin,
  }),
  route('DELETE', drainsPath, { scope: 'partition', needs: needsWrite, body: DrainRequest, what: 'ends a drain', handler: end }),
  route('GET', drainCallsPath, {
    scope: 'partition',
    atLeader: true,
    mayLag: true,
    needs: handlerDemands('mesh:read, or service:read for the named services of this cluster'),
    what: 'lists the calls that still reach this cluster, a peer or the named services, with the reasons',
    handler: calls,
    takes: ['peer', 'name'],
  }),
]
