/** /v1/agent/check(s): the checks that this agent runs, and status updates of TTL checks. */
import { localCheckWrite, registerCheckPermissions } from '../catalog/registration-permissions.ts'
import { demandAgentRoom } from '../catalog/registration-quota.ts'
import { confineCheck } from '../catalog/remote-registration.ts'
import * as z from 'zod'
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { CheckDefinition, type CheckStatus, HealthCheck } from '../../../../../mesh/catalog/check.ts'
import { partitionMember } from './agent-service.ts'
import { badRequest } from '../../errors.ts'
import { applyFilter } from '../../filter.ts'
import { LazyList } from '../../json-text.ts'
import { empty, json, type RawReply } from '../../reply.ts'
import { decodeBody } from '../../request.ts'
import { type Route, route, type LocalCall } from '../../route.ts'
import { filtered, handlerDemands, permissions } from '../../needs.ts'

/** Lists this agent's checks. Their indexes are 0, because indexes exist only in the catalog. */
export function agentChecks(call: LocalCall): HealthCheck[] {
  return [...call.agent.localAgent.checks().values()].map(check => ({ ...check, createIndex: 0, modifyIndex: 0 }))
}

async function checks(call: LocalCall) {
  const { nodeName } = call.agent.config
  const readable = call.caller.only(agentChecks(call), ({ serviceName }) =>
    serviceName === '' ? call.caller.may('node', 'read', nodeName) : call.caller.may('service', 'read', serviceName),
  )
  const selected = await applyFilter(call.query, HealthCheck, readable)
  return json(
    new LazyList(
      selected,
      check => ({ ...encode(HealthCheck, check), ...partitionMember(call.agent.config) }),
      check => check.checkId,
    ),
  )
}

async function register(call: LocalCall): Promise<RawReply> {
  const definition = decodeBody(call.body, CheckDefinition, { prefix: 'Request decode failed' })
  const { localAgent, config } = call.agent
  const authorize = () => call.caller.demandAll(registerCheckPermissions(definition, localAgent, config.nodeName))
  authorize()
  const service = localAgent.service(definition.serviceId ?? '')
  if (service) demandAgentRoom(call, service, [definition.id || definition.name || ''])
  await localAgent.registerCheck(confineCheck(call, definition), { authorize })
  return empty()
}

function known(call: LocalCall): string {
  if (call.agent.localAgent.check(call.rest)) return call.rest
  const id = JSON.stringify(call.rest)
  throw new MeshError('not-found', `Unknown check ID ${id}. Ensure that the check ID is passed, not the check name.`)
}

async function deregister(call: LocalCall): Promise<RawReply> {
  await call.agent.localAgent.deregisterCheck(known(call))
  return empty()
}

function update(status: CheckStatus): (call: LocalCall) => Promise<RawReply> {
  return async call => {
    await call.agent.localAgent.updateTtl(known(call), status, call.query.get('note'))
    return empty()
  }
}

const Update = z.object({ status: z.string().default(''), output: z.string().default('') })

async function updateFromBody(call: LocalCall): Promise<RawReply> {
  const { status, output } = decodeBody(call.body, Update, { prefix: 'Request decode failed' })
  if (status !== 'passing' && status !== 'warning' && status !== 'critical') throw badRequest(`Invalid check status: '${status}'`)
  await call.agent.localAgent.updateTtl(known(call), status, output)
  return empty()
}

export const agentCheckRoutes: Route[] = [
  route('GET', '/v1/agent/checks', {
    needs: filtered,
    takes: ['filter'],
    what: 'returns the checks of this agent by id',
    handler: checks,
    agentLocal: true,
  }),
  route('PUT', '/v1/agent/check/register', {
    needs: handlerDemands('service:write for the service of the check, else node:write; the same for a check that it replaces'),
    body: CheckDefinition,
    what: 'registers a check for the node or a service',
    handler: register,
    agentLocal: true,
  }),
  route('PUT', '/v1/agent/check/deregister/*', {
    needs: permissions(localCheckWrite),
    what: 'deregisters a check',
    handler: deregister,
    agentLocal: true,
  }),
  route('PUT', '/v1/agent/check/pass/*', {
    needs: permissions(localCheckWrite),
    takes: ['note'],
    what: 'sets a TTL check to passing',
    handler: update('passing'),
    agentLocal: true,
  }),
  route('PUT', '/v1/agent/check/warn/*', {
    needs: permissions(localCheckWrite),
    takes: ['note'],
    what: 'sets a TTL check to warning',
    handler: update('warning'),
    agentLocal: true,
  }),
  route('PUT', '/v1/agent/check/fail/*', {
    needs: permissions(localCheckWrite),
    takes: ['note'],
    what: 'sets a TTL check to critical',
    handler: update('critical'),
    agentLocal: true,
  }),
  route('PUT', '/v1/agent/check/update/*', {
    needs: permissions(localCheckWrite),
    body: Update,
    what: 'sets the status and output of a TTL check',
    handler: updateFromBody,
    agentLocal: true,
  }),
]
