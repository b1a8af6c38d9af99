/** The requests and responses of /v1/agent, and of the other routes about one agent. */
import * as z from 'zod'
import type { Wire } from '../../lib/wire-form.ts'
import type { ServiceDefinition } from '../../mesh/catalog/service.ts'
import type { AgentProblem } from '../views/status.ts'
import type { HostSidecars } from '../proxies/host-sidecars.ts'
import type { InPartition } from './json.ts'
import type { ServiceJson, CheckJson } from './catalog.ts'

export const Member = z.object({
  name: z.string(),
  addr: z.string(),
  port: z.number(),
  tags: z.record(z.string(), z.string()),
  status: z.number(),
  protocolMin: z.number(),
  protocolMax: z.number(),
  protocolCur: z.number(),
  delegateMin: z.number(),
  delegateMax: z.number(),
  delegateCur: z.number(),
})
export type Member = z.infer<typeof Member>

export type MemberJson = Wire<typeof Member>

export interface AgentSelf {
  Config: InPartition & {
    Datacenter: string
    PrimaryDatacenter: string
    NodeName: string
    NodeID: string
    Revision: string
    Server: boolean
    Version: string
    BuildDate: string
  }
  /** Like Consul's, these settings are not a stable API. */
  DebugConfig: {
    ACLsEnabled: boolean
    ACLResolverSettings: { ACLDefaultPolicy: string; [setting: string]: unknown }
    DefaultIntentionPolicy: string
    [setting: string]: unknown
  }
  Coord: unknown
  Member: MemberJson
  Stats: Record<string, Record<string, string>>
  Meta: Record<string, string>
  xDS?: { SupportedProxies: { envoy: string[] }; Port?: number; Ports: { Plaintext: number; TLS: number } }
}

type ServiceMembers = 'Kind' | 'ID' | 'Service' | 'Tags' | 'Address' | 'SocketPath' | 'TaggedAddresses' | 'Weights' | 'EnableTagOverride'

export interface AgentService extends Pick<ServiceJson, ServiceMembers | 'Partition' | 'Locality'> {
  Meta: Record<string, string>
  Port: number
  Proxy?: Partial<ServiceJson['Proxy']>
  Connect?: ServiceJson['Connect']
  PeerName?: string
  Datacenter: string
  /** Absent in lists. */
  ContentHash?: string
}

export interface ServiceHealth {
  AggregatedStatus: string
  /** Null with status 404, as is `Checks`. */
  Service: AgentService | null
  Checks:
    | (Omit<CheckJson, 'Interval' | 'Timeout' | 'ServiceTags' | 'Definition'> & { ServiceTags: string[] | null; Definition: object })[]
    | null
}

export interface AgentApi {
  'GET /v1/agent/self': { response: AgentSelf }
  'GET /v1/agent/version': { response: { SHA: string; BuildDate: string; HumanVersion: string; FIPS: string } }
  'GET /v1/agent/members': { response: MemberJson[] }
  'PUT /v1/agent/maintenance': { response: undefined }
  'GET /v1/agent/metrics': { response: unknown; content: 'text/plain' }
  'GET /v1/agent/metrics/stream': { response: unknown }
  'PUT /v1/agent/reload': { response: { NotRegistered: Record<string, string> } | undefined }
  'PUT /v1/agent/leave': { response: undefined }
  'PUT /v1/agent/join/*': { response: undefined }
  'PUT /v1/agent/force-leave/*': { response: undefined }
  'GET /v1/agent/monitor': { content: 'text/plain' | 'application/json' }
  'GET /v1/agent/host': { response: unknown }
  'GET /debug/pprof/*': { response: never }
  'GET /v1/agent/services': { response: Record<string, AgentService> }
  'GET /v1/agent/service/*': { response: AgentService }
  'PUT /v1/agent/service/register': { request: typeof ServiceDefinition; response: undefined }
  'PUT /v1/agent/service/deregister/*': { response: undefined }
  'PUT /v1/agent/service/maintenance/*': { response: undefined }
  'GET /v1/agent/checks': { response: Record<string, CheckJson> }
  'PUT /v1/agent/check/register': { response: undefined }
  'PUT /v1/agent/check/deregister/*': { response: undefined }
  'PUT /v1/agent/check/pass/*': { response: undefined }
  'PUT /v1/agent/check/warn/*': { response: undefined }
  'PUT /v1/agent/check/fail/*': { response: undefined }
  'PUT /v1/agent/check/update/*': { response: undefined }
  'GET /v1/agent/health/service/id/*': { response: ServiceHealth; content: 'text/plain' }
  'GET /v1/agent/health/service/name/*': { response: ServiceHealth[]; content: 'text/plain' }
  'GET /v1/isthmus/agent-problems': { response: AgentProblem[] }
  'POST /v1/isthmus/notify-test': { response: AgentProblem[] }
  'GET /v1/isthmus/openapi.json': { response: { openapi: string; info: object; security: object[]; paths: object; components: object } }
  'GET /v1/internal/isthmus/sidecars': { response: HostSidecars }
}
