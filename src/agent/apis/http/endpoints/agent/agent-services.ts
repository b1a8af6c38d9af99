/** /v1/agent/service(s): the services registered with this agent. */
import { localService, registerServicePermissions } from '../catalog/registration-permissions.ts'
import { demandAgentRoom } from '../catalog/registration-quota.ts'
import { confineInstance } from '../catalog/remote-registration.ts'
import { serviceCheckId } from '../../../../../mesh/catalog/registration.ts'
import type { Sidecar } from '../../../../../mesh/catalog/sidecar-service.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { NodeService, ServiceDefinition } from '../../../../../mesh/catalog/service.ts'
import type { Reading } from '../../../../state/catalog/tables/tables.ts'
import { enableParam } from './agent.ts'
import { encodeAgentService, encodeAgentServiceWithHash } from './agent-service.ts'
import { blockUntil, hashParams } from '../../blocking.ts'
import { badRequest } from '../../errors.ts'
import { applyFilter } from '../../filter.ts'
import { LazyList } from '../../json-text.ts'
import { empty, json, noteHeader, text, type RawReply } from '../../reply.ts'
import { registrationNotes } from '../../../../../mesh/validation/registration-notes.ts'
import { decodeBody } from '../../request.ts'
import { type Route, route, type LocalCall } from '../../route.ts'
import { filtered, handlerDemands, permission } from '../../needs.ts'
import { reregistrationNotes } from '../../../../../mesh/validation/reregistration-notes.ts'
import type { AgentService } from '../../../../../wire/api/agent.ts'

async function services(call: LocalCall) {
  const { localAgent, config } = call.agent
  const readable = call.caller.only([...localAgent.services().values()], each => call.caller.may('service', 'read', each.service))
  const selected = await applyFilter(call.query, NodeService, readable)
  return json(
    new LazyList(
      selected,
      service => encodeAgentService(service, config),
      service => service.id,
    ),
  )
}

/** Returns one local service. With `?hash=`, blocks until the service's ContentHash differs from that value. */
async function service(call: LocalCall) {
  const { localAgent, config } = call.agent
  const tables = call.unfiltered
  const { hash, waitMs } = hashParams(call)
  const read = (): Reading<ReturnType<typeof encodeAgentServiceWithHash> | undefined> => {
    const found = localAgent.service(call.rest)
    if (found) call.caller.demand('service', 'read', found.service)
    return { ...tables.nodeServices(config.nodeName), value: found && encodeAgentServiceWithHash(found, config) }
  }
  const changed = (reading: ReturnType<typeof read>) => hash === '' || reading.value?.hash !== hash
  const reading = await blockUntil(call, read, changed, waitMs)
  if (!reading.value) return text(`unknown service ID: ${call.rest}`, 404)
  return json(await withEnvoyKeys(reading.value.wire, call), { 'X-Consul-Contenthash': reading.value.hash })
}

/** Adds the `envoy_*` keys of proxy-defaults to a proxy's config, because `consul connect envoy` builds its bootstrap from this response. */
async function withEnvoyKeys(service: AgentService, call: LocalCall): Promise<AgentService> {
  const central = service.Kind ? Object.entries((await call.agent.centralConfig(call.token)) ?? {}) : []
  const keys = central.filter(([name]) => name.startsWith('envoy_'))
  return keys.length === 0
    ? service
    : { ...service, Proxy: { ...service.Proxy, Config: { ...Object.fromEntries(keys), ...service.Proxy?.Config } } }
}

async function register(call: LocalCall) {
  const definition = decodeBody(call.body, ServiceDefinition, { prefix: 'Request decode failed' })
  const { localAgent, config } = call.agent
  const authorize = () => call.caller.demandAll(registerServicePermissions(definition, localAgent, config.nodeName))
  authorize()
  const replace = call.query.get('replace-existing-checks')
  const replaceExistingChecks = call.query.has('replace-existing-checks') && (replace === '' || replace === 'true')
  const leftNotes: string[] = []
  const onLeftChecks = (ids: string[]) => leftNotes.push(...ids.slice(0, maxLeftChecks).map(leftCheckNote))
  const droppedNotes = new Set<string>()
  const confine = (instance: Sidecar) => {
    const { service: own, checks } = instance
    demandAgentRoom(
      call,
      own,
      checks.map((_, i) => serviceCheckId(own.id, checks, i)),
    )
    for (const note of reregistrationNotes(call.unfiltered.serviceOf(config.nodeName, own.id), own)) droppedNotes.add(note)
    return confineInstance(call, instance)
  }
  await localAgent.registerService(definition, { replaceExistingChecks, token: call.token, authorize, confine, onLeftChecks })
  return empty(noteHeader([...registrationNotes(definition, config.datacenter), ...droppedNotes, ...leftNotes]))
}

const maxLeftChecks = 3

function leftCheckNote(id: string): string {
  return `its earlier check ${JSON.stringify(id)} remains and affects its health; to remove it, deregister the service first, or use ?replace-existing-checks`
}

function known(call: LocalCall): string {
  if (call.rest === '') throw badRequest('Missing service ID')
  if (call.agent.localAgent.service(call.rest)) return call.rest
  const id = JSON.stringify(call.rest)
  throw new MeshError('not-found', `Unknown service ID ${id}. Ensure that the service ID is passed, not the service name.`)
}

async function deregister(call: LocalCall): Promise<RawReply> {
  await call.agent.localAgent.deregisterService(known(call))
  return empty()
}

async function maintenance(call: LocalCall): Promise<RawReply> {
  if (call.rest === '') throw badRequest('Missing service ID')
  const enable = enableParam(call.query)
  await call.agent.localAgent.setServiceMaintenance(known(call), enable, call.query.get('reason') || undefined)
  return empty()
}

export const agentServiceRoutes: Route[] = [
  route('GET', '/v1/agent/services', {
    needs: filtered,
    takes: ['filter'],
    what: 'returns the services of this agent by id',
    handler: services,
    agentLocal: true,
  }),
  route('GET', '/v1/agent/service/*', {
    needs: permission('service', 'read', localService),
    takes: ['hash', 'wait'],
    what: 'returns a service of this agent; ?hash= waits for a change',
    handler: service,
    agentLocal: true,
  }),
  route('PUT', '/v1/agent/service/register', {
    needs: handlerDemands(
      'service:write for the service, for the one it replaces, and for the one it is a proxy of; write for the owner of each check that it replaces',
    ),
    takes: ['replace-existing-checks'],
    body: ServiceDefinition,
    what: 'registers a service with its sidecar and checks',
    handler: register,
    agentLocal: true,
  }),
  route('PUT', '/v1/agent/service/deregister/*', {
    needs: permission('service', 'write', localService),
    what: 'deregisters a service',
    handler: deregister,
    agentLocal: true,
  }),
  route('PUT', '/v1/agent/service/maintenance/*', {
    needs: permission('service', 'write', localService),
    takes: ['enable', 'reason'],
    what: 'switches the maintenance mode of a service',
    handler: maintenance,
    agentLocal: true,
  }),
]
