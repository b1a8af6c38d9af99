/** /v1/agent/health/service: the health of a local service as a status code, for load balancers. */
import { localService } from '../catalog/registration-permissions.ts'
import { MeshError } from '../../../../../lib/errors.ts'
import { encode } from '../../../../../lib/shape.ts'
import { aggregateStatus, HealthCheck } from '../../../../../mesh/catalog/check.ts'
import type { NodeService } from '../../../../../mesh/catalog/service.ts'
import type { ServiceHealth } from '../../../../../wire/api/agent.ts'
import { agentChecks } from './agent-checks.ts'
import { encodeAgentService, partitionMember } from './agent-service.ts'
import { bytes, json, type Reply } from '../../reply.ts'
import { type Route, route, type LocalCall } from '../../route.ts'
import { named, permission } from '../../needs.ts'

const codes: Record<string, number> = { passing: 200, warning: 429, critical: 503, maintenance: 503 }
/** Statuses from best to worst. A service name has the status of its worst instance. */
const severity = ['passing', 'warning', 'critical', 'maintenance']

/** Combines the service's own checks and those of the node. */
function healthOf(call: LocalCall, service: NodeService): { status: string; wire: ServiceHealth } {
  const checks = agentChecks(call).filter(check => check.serviceId === service.id || check.serviceId === '')
  const status = aggregateStatus(checks)
  const wire = {
    AggregatedStatus: status,
    Service: encodeAgentService(service, call.agent.config),
    Checks: checks.map(check => ({ ...encodeFully(check), ...partitionMember(call.agent.config) })),
  }
  return { status, wire }
}

/** A check as this endpoint returns it: without type, interval and timeout, but with all members of the definition. */
function encodeFully(check: HealthCheck) {
  const { Interval: _interval, Timeout: _timeout, ...wire } = encode(HealthCheck, check)
  const { CreateIndex, ModifyIndex, ...rest } = wire
  const definition = {
    Interval: '0s',
    Timeout: '0s',
    DeregisterCriticalServiceAfter: '0s',
    HTTP: '',
    Header: null,
    Method: '',
    Body: '',
    TLSServerName: '',
    TLSSkipVerify: false,
    TCP: '',
    TCPUseTLS: false,
    UDP: '',
    GRPC: '',
    OSService: '',
    GRPCUseTLS: false,
  }
  // As in Go, an empty list of tags is null here.
  const ServiceTags = check.serviceTags.length === 0 ? null : check.serviceTags
  return { ...rest, ServiceTags, Type: '', Definition: definition, CreateIndex, ModifyIndex }
}

/** Encodes any text as a header value: its UTF-8 bytes, as Go does, with a space for each control character. */
function headerText(text: string): string {
  return Buffer.from(text.replace(/\p{Cc}/gu, ' ')).toString('latin1')
}

function answer<Json>(call: LocalCall, status: number, reason: string, value: Json): Reply<Json> {
  const headers = { 'X-Consul-Reason': headerText(reason) }
  const wantsText = call.query.get('format') === 'text' || (call.header('accept') ?? '').startsWith('text/plain')
  return wantsText ? bytes(reason, 'text/plain', headers, status) : json(value, headers, status)
}

function byId(call: LocalCall) {
  if (call.rest === '') throw new MeshError('invalid', 'Missing serviceID')
  const service = call.agent.localAgent.service(call.rest)
  if (!service) return answer(call, 404, `ServiceId ${call.rest} not found`, { AggregatedStatus: 'critical', Service: null, Checks: null })
  const { status, wire } = healthOf(call, service)
  return answer(call, codes[status]!, status, wire)
}

function byName(call: LocalCall) {
  if (call.rest === '') throw new MeshError('invalid', 'Missing service Name')
  const all = [...call.agent.localAgent.services().values()]
    .filter(service => service.service === call.rest)
    .map(service => healthOf(call, service))
  if (all.length === 0) return answer(call, 404, `ServiceName ${call.rest} Not Found`, [])
  const worst = severity[Math.max(...all.map(each => severity.indexOf(each.status)))]!
  return answer(
    call,
    codes[worst]!,
    worst,
    all.map(each => each.wire),
  )
}

export const agentHealthRoutes: Route[] = [
  route('GET', '/v1/agent/health/service/id/*', {
    needs: permission('service', 'read', localService),
    takes: ['format'],
    what: 'returns the health of a local service, also as HTTP status',
    handler: byId,
    agentLocal: true,
  }),
  route('GET', '/v1/agent/health/service/name/*', {
    needs: permission('service', 'read', named),
    takes: ['format'],
    what: 'returns the health of all local services with a name, also as HTTP status',
    handler: byName,
    agentLocal: true,
  }),
]
