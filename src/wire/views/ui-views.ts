/**
 * The data that the web UI reads from an agent, as named views. One blocking query can fetch several views. The browser's bundle contains
 * this file, so it may import only types. Config entries, tokens and policies have the form of the public API, because the UI writes them
 * back there.
 */
import type { AclMode } from '../../mesh/acl/settings.ts'
import type { AggregateStatus } from '../../mesh/catalog/check.ts'
import type { ServiceName, Verdict, WhyReport } from '../../mesh/explain/why-report.ts'
import type { Peering } from '../../mesh/peering/peering.ts'
import type { CompiledChain } from '../../mesh/routing/discovery-chain-compiler.ts'
import type { AvoidedTraffic, CallerTraffic, History, Problem, Rates, TrafficSummary } from '../../mesh/diagnostics/traffic-summary.ts'
import type { AppRow } from '../sharing/apps.ts'
import type { AuditRecord } from './audit.ts'
import type { PartnerStatus } from './status.ts'
import type { TokenJson, PolicyJson } from '../api/acl.ts'

export const viewsPath = '/v1/internal/isthmus/views'
export const maxViews = 200

/** The value of each view. A client requests a view by its key: the name, followed by the parameters as a query string. */
export interface Views {
  cluster: ClusterView
  health: HealthView
  traffic: TrafficView
  rates: RateRow[]
  usage: UsageView
  flows: FlowsView
  mesh: MeshView
  audit: { kinds: string[]; records: AuditRecord[] }
  services: ServiceRow[]
  instances: InstanceRow[]
  topology: TopologyView
  gateways: GatewayRow[]
  gateway: GatewayView | null
  chain: CompiledChain
  nodes: NodeRow[]
  node: NodeView | null
  partners: (PartnerStatus & Row)[]
  apps: (AppRow & Row)[]
  peers: PeerRow[]
  peer: Peering | null
  entries: Entry[]
  entry: Entry | null
  why: WhyReport
  keys: string[]
  key: KeyView | null
  tokens: TokenJson[]
  policies: PolicyJson[]
}
export type ViewName = keyof Views

/** The public endpoints that have the data of each view. `http_config.block_endpoints` blocks a view together with any of them. */
const endpointsOf: Record<ViewName, string[]> = {
  cluster: [],
  health: ['/v1/health/state/', '/v1/internal/ui/services'],
  traffic: ['/v1/isthmus/traffic'],
  rates: ['/v1/isthmus/traffic'],
  usage: ['/v1/isthmus/traffic'],
  flows: ['/v1/isthmus/traffic'],
  mesh: ['/v1/isthmus/traffic', '/v1/internal/ui/service-topology/'],
  audit: ['/v1/isthmus/audit'],
  services: ['/v1/catalog/services', '/v1/internal/ui/services'],
  instances: ['/v1/health/service/'],
  topology: ['/v1/internal/ui/service-topology/'],
  gateways: ['/v1/config/', '/v1/catalog/services', '/v1/internal/ui/services'],
  gateway: ['/v1/config/', '/v1/catalog/gateway-services/'],
  chain: ['/v1/discovery-chain/'],
  nodes: ['/v1/catalog/nodes', '/v1/internal/ui/nodes'],
  node: ['/v1/catalog/node/', '/v1/health/node/', '/v1/internal/ui/node/'],
  apps: ['/v1/isthmus/status'],
  partners: ['/v1/isthmus/status', '/v1/isthmus/shares', '/v1/isthmus/imports', '/v1/isthmus/traffic', '/v1/peerings'],
  peers: ['/v1/peerings'],
  peer: ['/v1/peering/'],
  entries: ['/v1/config/'],
  entry: ['/v1/config/'],
  why: ['/v1/isthmus/why'],
  keys: ['/v1/kv/'],
  key: ['/v1/kv/'],
  tokens: ['/v1/acl/tokens'],
  policies: ['/v1/acl/policies', '/v1/acl/policy/'],
}

export function blockedViews(prefixes: readonly string[]): ViewName[] {
  const isBlocked = (path: string) => prefixes.some(prefix => path.startsWith(prefix) || prefix.startsWith(path))
  return (Object.keys(endpointsOf) as ViewName[]).filter(name => endpointsOf[name].some(isBlocked))
}

/** Parses a value of `?view=`: the version that the client has, a colon, and the key. */
export function parseAsked(text: string): { version: string; key: string; name: string; query: string } {
  const colon = text.indexOf(':')
  const key = text.slice(colon + 1)
  const name = key.split('?', 1)[0]!
  return { version: text.slice(0, Math.max(0, colon)), key, name, query: key.slice(name.length + 1) }
}

export interface Row {
  id: string
}

export interface ViewError {
  /** The HTTP status code of the error. */
  status: number
  text: string
}

/** An update of one view: its whole value, the rows that differ from the client's version, or an error. */
export type ViewUpdate = { version: string } & (
  | { value: unknown }
  | { put: (Row & Record<string, unknown>)[]; removed: string[] }
  | { error: ViewError }
)

export interface ViewsAnswer {
  /** The views that have changed, by key. */
  views: Record<string, ViewUpdate>
  /** How long the client should wait before its next request, unless the user acts. */
  pauseMs: number
}

export interface ClusterView {
  datacenter: string
  /** The admin partition of all views in this request; undefined for `default`. */
  partition: string | undefined
  version: string
  aclMode: AclMode
  defaultIntention: 'allow' | 'deny'
  /** False if the token cannot read everything, so that lists may leave out services or nodes. */
  readsAll: boolean
  /** The ACL resource types that the token cannot read completely. Their lists may be incomplete. */
  unreadable: ListedResource[]
  /** The ACL resource types of which the token can write nothing. */
  unwritable: WrittenResource[]
}

export const writtenResources = ['acl', 'intention', 'key', 'mesh', 'peering', 'service'] as const
export type WrittenResource = (typeof writtenResources)[number]

export const listedResources = ['key', 'intention', 'service', 'node'] as const
export type ListedResource = (typeof listedResources)[number]

/** The type of a value with its keys capitalized, as in the public API. */
type InJson<Value> = Value extends readonly (infer Element)[]
  ? InJson<Element>[]
  : Value extends object
    ? { [Key in keyof Value as Capitalize<Key & string>]: InJson<Value[Key]> }
    : Value

/** The traffic summary without `time` and `proxies`, which change even while nothing happens. */
export type TrafficView = InJson<Omit<TrafficSummary, 'time' | 'proxies'>>

/** Requests per second or, for TCP, connections per second. */
export interface CallRate {
  calls: number
  errors: number
}

/** The call rate of one service, with the `id` of its `ServiceRow`. For an imported service, these are the calls from here. */
export interface RateRow extends Row, CallRate {
  history: History | undefined
}

export interface UsageView {
  callers: (CallerTraffic & { to: string })[]
  omitted: number
  history: History | undefined
}

/** The measured calls from `source` that went to `target`. An empty `source.service` stands for callers that are not counted by name. */
export interface Flow {
  source: ServiceName
  /** The name that the source calls. It is absent if only the target has measured the calls. */
  called?: ServiceName
  target: ServiceName
  rates: Rates
  /** The requests per second that a peer or another partition denies. */
  denied?: number
  subsets?: (Rates & { subset: string })[]
  /** The state of the called name's targets. It is in the flow whose `target` is that name, which exists even without calls. */
  failovers?: string[]
  avoided?: AvoidedTraffic[] | undefined
}

export interface FlowsView {
  flows: Flow[]
  omitted: number
}

export interface MeshNode extends Row, CallRate {
  kind: 'service' | 'peer' | 'partition'
  name: string
  /** The node's most severe problem. */
  problem?: Pick<Problem, 'severity' | 'text'>
  /** The number of neighbours to which no edge is drawn. */
  hidden: number
}

export interface MeshEdge extends CallRate {
  from: string
  to: string
}

export interface MeshView {
  nodes: MeshNode[]
  edges: MeshEdge[]
  /** The number of services in the whole mesh. */
  services: number
}

export interface CheckRow {
  name: string
  status: AggregateStatus
  output: string
}

export interface HealthView {
  services: number
  nodes: number
  gateways: number
  failingCount: number
  /** The first few of the `failingCount` failing checks, critical ones first. */
  failing: (CheckRow & { node: string; service: string })[]
}

export interface ServiceRow extends Row, ServiceName {
  /** The kind of a gateway, `mesh` for a service with a sidecar or native support, otherwise empty. */
  kind: string
  instances: number
  /** Instances that get calls: neither they nor their sidecars are critical or in maintenance. */
  healthy: number
  status: AggregateStatus
  tags: string[]
}

export interface InstanceRow extends Row {
  service: string
  serviceId: string
  node: string
  address: string
  /** The address of its sidecar; empty without one. */
  sidecar: string
  status: AggregateStatus
  tags: string[]
  meta: Record<string, string>
  checks: CheckRow[]
}

export interface NodeRow extends Row {
  address: string
  status: AggregateStatus
  services: number
  failing: number
}

export interface NodeView {
  address: string
  status: AggregateStatus
  meta: Record<string, string>
  checks: CheckRow[]
  instances: InstanceRow[]
}

export interface Neighbour extends ServiceName {
  /** The verdict that the config entries give for a `GET /` request. */
  verdict: Verdict
  /** True if permissions or a JWT decide, so that other requests may get a different verdict. */
  isPerRequest: boolean
  /** The targets to which the request is routed, unless it goes only to the service of that name. */
  targets: string[]
  /** The gateway's kind, if the caller is an ingress or API gateway. */
  gateway?: string
  /** The service name that the gateway calls, if it differs from the name of this service. */
  calls?: string
  /** The terminating gateways through which an upstream is called. */
  exits?: string[]
}

export interface TopologyView {
  callers: Neighbour[]
  upstreams: Neighbour[]
  /** The number of neighbours left out because of the limit. */
  omitted: number
  /** The terminating gateways through which the service is called. */
  exits: string[]
}

export interface GatewayRow extends Row {
  kind: string
  instances: number
  healthy: number
  status: AggregateStatus
  ports: number[]
  /** The number of services to which the gateway routes. */
  services: number
  faults: number
}

export interface GatewayView {
  kind: string
  hasEntry: boolean
  /** True if the token may not read routes. */
  hidesRoutes: boolean
  listeners: ListenerView[]
  conditions: ConditionRow[]
  links: LinkRow[]
}

export interface ListenerView {
  port: number
  scheme: 'http' | 'https' | 'tcp'
  /** The names of the listener's certificates that exist; null without TLS. */
  certificates: string[] | null
  /** The HTTPS port to which the listener redirects, or 0 if it does not redirect. */
  redirectPort: number
  rules: RuleRow[]
  /** The number of rules left out because of the limit. */
  omitted: number
}

export interface RuleRow {
  host: string
  /** The config entry and index that define the rule, such as `http-route/shop[0]`. */
  entry: string
  match: string
  /** A description of the JWTs that a request needs; empty if it needs none. */
  tokens: string
  /** A sample request for this rule, for use in a `why` query. */
  example: { method: string; path: string }
  targets: (ServiceName & { percent: number; rewrite: string })[]
}

/** A status condition of the entry with this kind and name. */
export interface ConditionRow {
  kind: string
  name: string
  type: string
  isFault: boolean
  message: string
}

export interface LinkRow {
  service: string
  hasTls: boolean
  sni: string
  instances: number
  healthy: number
}

export interface PeerRow extends Row {
  state: Peering['state']
  isGuest: boolean | undefined
  hold: Peering['hold']
  datacenter: string
  rttMs: number | undefined
  freshness: Peering['streamStatus']['freshness']
  imported: number
  exported: number
}

export interface KeyView {
  base64: string
  /** The key's flags as a decimal string, because they are a uint64. */
  flags: string
  session: string
  modifyIndex: number
}

/** A config entry. It has more fields than the UI knows. */
export interface Entry {
  Kind: string
  Name: string
  ModifyIndex?: number
  Meta?: Record<string, string>
}

/** An ACL token without its secret. */
/** The answer of POST /v1/isthmus/whatif. */
export interface WhatIfAnswer {
  /** The first few of the `ChangedCount` calls whose outcome would change. */
  Changed: { Source: string; Destination: string; Request: string; Before: OutcomeJson; After: OutcomeJson }[]
  ChangedCount: number
  /** True if some call that may succeed now would fail after the change. */
  Breaks: boolean
  Tried: number
  /** Set if other calls may change too. `Notes` has the reasons. */
  IsIncomplete?: boolean | undefined
  /** Why the result may be incomplete, and settings without effect. */
  Notes: string[]
}

export interface OutcomeJson {
  Verdict: Verdict
  Text: string
  /** With the verdict `unknown`: the services whose peers or partitions decide. */
  Targets?: string[]
  /** The weights of a split and the failover targets, for display. */
  Routing?: string | undefined
}
