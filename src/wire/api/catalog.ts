/** The requests and responses of the routes that read or write the catalog. */
import * as z from 'zod'
import { ServiceAddress, Weights, ProxyConfig, PeerMeta, type NodeService } from '../../mesh/catalog/service.ts'
import { Locality, type Node } from '../../mesh/catalog/node.ts'
import type { HealthCheck } from '../../mesh/catalog/check.ts'
import type { Wire } from '../../lib/wire-form.ts'
import type { Freshness } from '../../mesh/peering/freshness.ts'
import type { PreparedQuery } from '../../mesh/catalog/prepared-query.ts'
import type { ResolvedName } from '../sharing/resolved-name.ts'
import type { ViewsAnswer } from '../views/ui-views.ts'
import type { RecordJson } from './json.ts'
import type { IntentionJson } from './connect.ts'

/** The flat form of /v1/catalog/service and /v1/catalog/connect. Their filters select by its members. */
export const ServiceNode = z.object({
  id: z.string(),
  node: z.string(),
  address: z.string(),
  datacenter: z.string(),
  taggedAddresses: z.record(z.string(), z.string()).nullable(),
  nodeMeta: z.record(z.string(), z.string()).nullable(),
  serviceKind: z.string(),
  serviceId: z.string(),
  serviceName: z.string(),
  serviceTags: z.array(z.string()),
  serviceAddress: z.string(),
  serviceTaggedAddresses: z.record(z.string(), ServiceAddress).optional(),
  serviceWeights: Weights,
  serviceMeta: z.record(z.string(), z.string()),
  servicePort: z.number(),
  serviceSocketPath: z.string(),
  serviceEnableTagOverride: z.boolean(),
  serviceProxy: ProxyConfig,
  serviceConnect: z.object({ native: z.boolean().optional(), peerMeta: PeerMeta.optional() }),
  serviceLocality: Locality.nullable(),
  peerName: z.string().optional(),
  createIndex: z.number(),
  modifyIndex: z.number(),
})
export type ServiceNode = z.infer<typeof ServiceNode>

export type NodeJson = RecordJson<typeof Node>
export type ServiceJson = RecordJson<typeof NodeService>
export type CheckJson = RecordJson<typeof HealthCheck>
export type ServiceNodeJson = RecordJson<typeof ServiceNode>

export interface InstanceJson {
  Node: NodeJson
  Service: ServiceJson
  Checks: CheckJson[]
  /** Only for the instances of a peer: the age of the imported data. */
  Freshness?: Wire<typeof Freshness>
}

export interface ServiceSummary {
  Kind?: string
  Name: string
  Datacenter: string
  Tags: string[] | null
  Nodes: string[] | null
  ExternalSources: string[] | null
  InstanceCount: number
  ChecksPassing: number
  ChecksWarning: number
  ChecksCritical: number
  GatewayConfig: { Addresses?: string[] }
  TransparentProxy: boolean
  ConnectNative: boolean
  PeerName?: string
  ConnectedWithProxy?: boolean
  ConnectedWithGateway?: boolean
}

export interface CatalogApi {
  'PUT /v1/catalog/register': { response: boolean }
  'PUT /v1/catalog/deregister': { response: boolean }
  'GET /v1/catalog/datacenters': { response: string[] }
  'GET /v1/catalog/nodes': { response: NodeJson[] }
  'GET /v1/catalog/services': { response: Record<string, string[]> }
  'GET /v1/catalog/service/*': { response: ServiceNodeJson[] }
  'GET /v1/catalog/connect/*': { response: ServiceNodeJson[] }
  'GET /v1/catalog/node/*': { response: { Node: NodeJson; Services: Record<string, ServiceJson> } | null }
  'GET /v1/catalog/node-services/*': { response: { Node: NodeJson | null; Services: ServiceJson[] | null } }
  'GET /v1/catalog/gateway-services/*': { response: unknown }
  'PUT /v1/internal/service-virtual-ip': { response: never }
  'GET /v1/health/service/*': { response: InstanceJson[] }
  'GET /v1/health/connect/*': { response: InstanceJson[] }
  'GET /v1/health/ingress/*': { response: InstanceJson[] }
  'GET /v1/health/node/*': { response: CheckJson[] }
  'GET /v1/health/checks/*': { response: CheckJson[] }
  'GET /v1/health/state/*': { response: CheckJson[] }
  'GET /v1/query': { response: RecordJson<typeof PreparedQuery>[] }
  'POST /v1/query': { response: { ID: string } }
  'GET /v1/query/:id': { response: RecordJson<typeof PreparedQuery>[] }
  'PUT /v1/query/:id': { response: undefined }
  'DELETE /v1/query/:id': { response: undefined }
  'GET /v1/query/:id/execute': { response: unknown }
  'GET /v1/query/:id/explain': { response: unknown }
  'GET /v1/coordinate/datacenters': { response: unknown }
  'GET /v1/coordinate/nodes': { response: unknown }
  'GET /v1/coordinate/node/*': { response: unknown }
  'PUT /v1/coordinate/update': { response: undefined }
  'GET /v1/isthmus/resolve': { response: ResolvedName }
  'GET /v1/internal/ui/services': { response: ServiceSummary[] }
  'GET /v1/internal/ui/nodes': { response: unknown }
  'GET /v1/internal/ui/node/*': { response: unknown }
  'GET /v1/internal/ui/exported-services': { response: ServiceSummary[] }
  'GET /v1/internal/ui/catalog-overview': { response: unknown }
  'GET /v1/internal/ui/service-topology/*': { response: unknown }
  'GET /v1/internal/ui/gateway-services-nodes/*': { response: ServiceSummary[] }
  'GET /v1/internal/ui/gateway-intentions/*': { response: IntentionJson[] }
  'GET /v1/internal/ui/metrics-proxy/*': { response: never }
  'GET /v1/internal/isthmus/views': { response: ViewsAnswer }
}
