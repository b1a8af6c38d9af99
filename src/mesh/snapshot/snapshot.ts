/**
 * A snapshot is the configuration that an agent sends to a proxy, as named, versioned resources. agent/mesh/snapshots builds it and mesh/plan
 * compiles it. It contains no functions and no private keys. These schemas define the format (NDJSON, one resource or marker a line).
 */
import * as z from 'zod'
import { Balance, CircuitLimits, OutlierLimits, RetryLimits } from '../routing/balance-settings.ts'
import { EnvoySettings } from '../catalog/envoy-keys.ts'
import { ImportedServices } from '../config/imported-services.ts'
import { JwtProviderResource } from '../config/jwt-provider.ts'
import { EdgeCertificate, EdgeListener } from './edge-listener.ts'
import { TlsLimits } from '../config/mesh-tls.ts'
import { MetricsSettings } from '../config/metrics-settings.ts'
import { PeerLimit, RateLimits } from '../config/quotas.ts'
import { AccessLogs, ExposePath } from '../config/proxy-settings.ts'
import { IntentionSource, JwtRequirement } from '../config/intention-entry.ts'
import { DiscoveryChain } from '../routing/discovery-chain.ts'
import { peerWays } from '../peering/peer-way.ts'
import { podModes } from '../catalog/kubernetes.ts'
import { InstanceWeights } from '../catalog/keyed-instances.ts'
import { Locality } from '../catalog/node.ts'
import { Tracing } from '../config/tracing-settings.ts'
import { RequestNormalization } from '../config/entry-members.ts'
import { ConsumerExports } from './consumer-exports.ts'
import { Guest } from '../peering/guest.ts'
import { CertificateRevocation } from '../names/revoked-certificates.ts'

export { JwtProviderResource }
export { names } from './resource-names.ts'

const address = z.object({ address: z.string(), port: z.number().int() })

const Calls = z.object({ service: z.string(), peer: z.string(), caller: z.string() })
const Consent = ImportedServices.pick({ name: true, services: true, allPeers: true, exceptions: true }).extend({
  revocations: z
    .array(Calls.extend({ except: z.array(Calls).optional() }))
    .readonly()
    .optional(),
})

/** A name that leads to a service for each listed port, and refuses all other ports (mesh/plan/named-ports.ts). */
const NamedPorts = z.object({
  /** The upstream name that `host` is parsed into. */
  name: z.string(),
  host: z.string(),
  /** All virtual addresses that an app may have for the name. DNS answers with the first. */
  addresses: z.array(z.string()),
  ports: z.array(z.object({ port: z.number().int(), upstream: z.string() })),
})
export type NamedPorts = z.infer<typeof NamedPorts>

/** The proxy's identity and how it serves its app. Gateways have no app and no intentions. */
export const Self = z.object({
  proxyId: z.string(),
  kind: z.enum(['sidecar', 'mesh-gateway', 'ingress-gateway', 'api-gateway', 'terminating-gateway']),
  /** The service behind the proxy (`web`), or the gateway's own service name. */
  service: z.string(),
  serviceId: z.string(),
  datacenter: z.string(),
  /** Absent in the default partition. */
  partition: z.string().optional(),
  trustDomain: z.string(),
  /** True if the cluster does not persist its data, so that each start of its agent creates a new trust domain. */
  isTemporary: z.boolean().optional(),
  /** The URI that the proxy's certificate must contain. */
  spiffeId: z.string(),
  /** For gateways that present their leaf certificate to clients outside the mesh: the host names that the certificate must also contain. */
  dnsNames: z.array(z.string()).optional(),
  protocol: z.string(),
  /** Where the proxy listens: the sidecar's public port, or the gateway's LAN address. */
  listen: address,
  /** Gateways: the advertised WAN address. Equal to `listen` if there is only one. */
  wan: address.optional(),
  /** Gateways: serve internal and imported names on the WAN address, too. Only if the operator configured it. */
  lanNamesOnWan: z.boolean().default(false),
  /**
   * Mesh gateways: true if local proxies dial peers or other partitions through this gateway (the mesh gateway mode `local`). They use its
   * WAN address if it has no other.
   */
  passesToPeers: z.boolean().optional(),
  /**
   * Mesh gateways: the domain of the host names for guests (partners that call with client certificates), and the certificate presented to
   * them.
   */
  guests: z.object({ domain: z.string(), certificate: EdgeCertificate }).optional(),
  /**
   * The app's address or unix socket. The sidecar connects from `sourceAddress`, so that the app does not treat mesh callers as local
   * clients on 127.0.0.1. `fallback` is dialled if the address refuses the connection.
   */
  app: address
    .extend({
      socketPath: z.string().optional(),
      sourceAddress: z.string().optional(),
      fallback: z.object({ address: z.string(), sourceAddress: z.string().optional() }).optional(),
      /** Set for an `https://` app. The outer `port` is then 0, so that a proxy which ignores this field cannot connect in plaintext. */
      tls: z.object({ port: z.number().int(), serverName: z.string(), ca: z.string().optional() }).optional(),
    })
    .optional(),
  /** The sidecar's Kubernetes pod, once the servers have seen it. */
  pod: z.object({ namespace: z.string(), name: z.string(), mode: z.enum(podModes).optional(), ports: z.array(z.number()) }).optional(),
  /** The source address that the service-defaults state. Unlike `app`, it is also set at a terminating gateway. */
  serviceSourceAddress: z.string().optional(),
  /** True if an app on all addresses is dialled at 127.0.0.6, and not at the host's address (mesh/catalog/dial-address.ts). */
  avoidsHostAddress: z.boolean().optional(),
  /** The app's ports that another service on the same node has registered at ::1. The sidecar does not try ::1 for these ports. */
  othersIpv6Ports: z.array(z.number()).optional(),
  /** True for the sidecars of `share --app` and `import --listen`. Their apps get `longWaitMs`, and are checked after a failed connection. */
  isManaged: z.boolean().optional(),
  /** Replaces the Host of authorized requests (mesh/match/host-rewrite.ts). */
  hostHeader: z.string().optional(),
  /** Set instead of `hostHeader` if the app may get the caller's port (`hostForApp`). */
  appHost: z.string().optional(),
  /** With `appHost`: the app gets the caller's Host if that is one of the service's own names. */
  passesMeshNames: z.boolean().optional(),
  /** True if the app must get no other host, also in forwarding headers. */
  isOnlyHost: z.boolean().optional(),
  expose: z.array(ExposePath).default([]),
  /** Set for `Expose.Checks`. These paths are open only to the addresses of the agent. */
  exposedChecks: z.object({ paths: z.array(ExposePath), sources: z.array(z.string()) }).optional(),
  /** Action for local callers that no intention matches. Callers of peers are always denied by default. */
  defaultAction: z.enum(['allow', 'deny']),
  /**
   * Local callers that are denied by default even if the default action is `allow`. These are the gateways, while the sidecar's pod is in
   * the adoption mode `observe`.
   */
  deniedByDefault: z.array(z.string()).optional(),
  /** If true, the sidecar reports callers that no intention matches to its agent. */
  reportsDefaultCalls: z.boolean().optional(),
  /** Peers whose identities may connect: those to which this service is exported. */
  inboundPeers: z.array(z.string()).default([]),
  /**
   * Other partitions of this cluster whose identities may connect; absent if there are none. Like peers' callers, theirs are denied by
   * default.
   */
  inboundPartitions: z.array(z.string()).optional(),
  /**
   * Digest of the routes by which the mesh gateway forwards calls for exported names to this service. Absent if the gateway passes all such
   * calls through to any instance. When the digest changes, callers from peers are asked to reconnect.
   */
  peerRoutes: z.string().optional(),
  /**
   * IDs of the mesh gateways' last hot restarts; a new ID drains the connections through gateways. Set only if peers or other partitions
   * may call.
   */
  gatewayRestarts: z.array(z.string()).optional(),
  /**
   * Exports by consumer (a peer or partition), keyed like `peer` in intention sources. A mesh gateway gets all but guests. A sidecar gets a
   * consumer only if the sidecar's intentions mention it and the sidecar's service is not exported to it under the service's own name.
   */
  consumerExports: z.record(z.string(), ConsumerExports).optional(),
  /**
   * True if the app fails a check while no server can report that to callers. The sidecar then refuses new connections, so that callers try
   * other instances.
   */
  refusesCallers: z.boolean().optional(),
  /** The instance is critical, in maintenance or deregistered: ask callers to reconnect elsewhere. */
  draining: z.boolean().default(false),
  /** The service or gateway has no other healthy instance and no failover, so the callers of a stopping proxy have nowhere else to go. */
  isSoleInstance: z.boolean().optional(),
  /** The registration was removed while the proxy followed the agent. Such a proxy drains. */
  deregistered: z.boolean().optional(),
  /** Set in the mode `transparent`. `isPermissive`: callers may also reach the app's port without mTLS; in the mode `observe`, all its ports. */
  transparent: z.object({ outboundPort: z.number().int(), isPermissive: z.boolean() }).optional(),
  /**
   * Set instead of `transparent` for the service `host` of `up --dns`. The sidecar answers DNS at `dns`. With `isCaptured`, for which `up`
   * needs root, it also accepts captured connections, but only to the addresses of its `name` resources.
   */
  hostWide: z.object({ dns: address, isCaptured: z.boolean() }).optional(),
  /** The host names of `imported-services` entries, whether or not this service may call them. Absent if there are none. */
  importedHosts: z.array(z.object({ host: z.string(), peer: z.string(), service: z.string() })).optional(),
  /** Names of local Kubernetes Services that match a pattern of `importedHosts`, and win over it. */
  localHosts: z.array(z.string()).optional(),
  namedPorts: z.array(NamedPorts).optional(),
  /** The app may call no host outside the mesh through this sidecar. */
  meshDestinationsOnly: z.boolean().optional(),
  /**
   * The `imported-services` entries, reduced to what this service may call (mesh/authorization/imports.ts). The proxy needs them to close
   * connections that are still draining to a target which is no longer in its plan.
   */
  imports: z.array(Consent).optional(),
  maxInboundConnections: z.number().int().default(0),
  rateLimits: RateLimits.optional(),
  /** Limits for each peer. A sidecar gets only the limits of its `inboundPeers`. */
  peerLimits: z.array(PeerLimit).optional(),
  localConnectTimeoutMs: z.number().default(5000),
  /** Timeout of requests to the app; 0 for none. */
  localRequestTimeoutMs: z.number().default(15_000),
  /** True if `localRequestTimeoutMs` is the default. It then limits only the wait for a response to begin. */
  isLocalRequestTimeoutDefault: z.boolean().optional(),
  /** Idle timeout of connections to the app; absent if not configured. */
  localIdleTimeoutMs: z.number().optional(),
  /**
   * Services that cannot be called, because the name of a service that was registered earlier (`owner`) differs from theirs only in case.
   */
  unreachable: z.array(z.object({ service: z.string(), owner: z.string() })).optional(),
  /** Settings for exposing metrics to other hosts; absent if there are none. */
  metrics: MetricsSettings.optional(),
  /** ACL rules that the proxy's token lacks. The services that these rules cover are left out of the snapshot. */
  missingRules: z.string().optional(),
  /** Absent unless access logs are enabled. */
  accessLogs: AccessLogs.optional(),
  tracing: Tracing.optional(),
  /** Why the settings for traces are refused. */
  tracingProblem: z.string().optional(),
  /** TLS restrictions for inbound and (below) outbound mesh connections; absent if there are none. */
  incomingTls: TlsLimits.optional(),
  outgoingTls: TlsLimits.optional(),
  /** The longest network outage that a connection with in-flight requests survives. Absent if not configured. */
  outageToleranceMs: z.number().optional(),
  /** The app gets no X-Forwarded-Client-Cert. */
  hidesClientCert: z.boolean().optional(),
  /** True if the app gets X-Forwarded-Client-Cert without the certificates. */
  omitsCerts: z.boolean().optional(),
  requestNormalization: RequestNormalization.optional(),
  /** Settings that only Envoy uses; absent if none is set. */
  envoy: EnvoySettings.optional(),
})
export type Self = z.infer<typeof Self>

/**
 * CA roots of one trust domain; a peer's roots are valid only for its `exportedPartition`. Resource name: `names.localRoots` or the peer's
 * name.
 */
export const Roots = z.object({
  trustDomain: z.string(),
  peer: z.string(),
  exportedPartition: z.string().default(''),
  pems: z.array(z.string()),
  /** Local roots only: rises when a server takes over the cluster from a backup. */
  generation: z.number().optional(),
  /** The revoked leaf certificates of these roots. */
  revoked: z.array(CertificateRevocation).optional(),
})
export type Roots = z.infer<typeof Roots>

/**
 * All intentions for this service and for `*`, by descending precedence. Resource name: the service. A source in another partition has
 * `names.partitionSource` as its peer, so that it is never mistaken for a local source.
 * A resource named by `names.called` instead has the sources of an exported name that is routed (authorization/called-name.ts).
 */
export const Intentions = z.object({
  sources: z.array(
    IntentionSource.extend({
      /** Set on the denial that has replaced an expired source (mesh/sharing/share-state.ts). */
      expiredAt: z.string().optional(),
      destination: z.string(),
      /** Required of every caller that the source matches. */
      jwt: JwtRequirement.optional(),
      /** Audit mode: denied requests are counted, logged and allowed. */
      audit: z.boolean().optional(),
      /** Only for a called name: the fields above with their JWT requirements. */
      withJwt: z.object({ jwt: JwtRequirement.optional(), permissions: IntentionSource.shape.permissions }).optional(),
      /** Only for a called name whose route edits requests: the target's own permissions allow more than these. */
      losesPaths: z.boolean().optional(),
    }),
  ),
  /** Only for a called name, at its targets: the providers of its JWT requirements, by name. */
  jwtProviders: z.record(z.string(), JwtProviderResource).optional(),
  /** Only for a called name: true if one of its routes changes the path or the headers. */
  editsRequests: z.boolean().optional(),
})
export type Intentions = z.infer<typeof Intentions>

const listen = z.object({
  address: z.string(),
  port: z.number().int(),
  socketPath: z.string().optional(),
  socketMode: z.string().optional(),
  /** The other address of `localhost`. The port is opened there too, if the host has that address. */
  twin: z.string().optional(),
})

const webAccess = z.object({ origins: z.array(z.string()), hosts: z.array(z.string()) })

/** A service that this sidecar may dial. Resource name: `names.of`; for a target of a chain, `names.target`. */
export const UpstreamResource = z.object({
  service: z.string(),
  /** Local name of the peer; empty for the local cluster. */
  peer: z.string(),
  /** Set for a service in another partition of this cluster. */
  partition: z.string().optional(),
  /** The subset that serves the calls. A peer's gateway is asked for it (wire/peering/subset-protocol.ts). */
  subset: z.string().optional(),
  /** With `partition`: the endpoints are mesh gateways, as they always are for a peer. */
  throughGateways: z.boolean().optional(),
  protocol: z.string(),
  /**
   * The local listener for this upstream. Absent for targets of discovery chains, for services that are only called by name, and at
   * gateways.
   */
  listen: listen.optional(),
  sni: z.string(),
  /** Accepted identities of the server, compared byte for byte. */
  spiffeIds: z.array(z.string()),
  /**
   * Set to the caller's name if no `imported-services` entry allows it to call this target. `spiffeIds` and `endpoints` are then empty, so
   * no release can dial it.
   */
  refusedCaller: z.string().optional(),
  /**
   * Text that says why the peer does not share the service with this caller. The peer's report may be stale, so the target can still be
   * dialled, unless `spiffeIds` is empty: then the export has ended too, or a resolver skips the target.
   */
  shareEnd: z.string().optional(),
  /** The two parts of `shareEnd`, which `why` shows separately. */
  shareEndParts: z.object({ cause: z.string(), next: z.string() }).optional(),
  /** Set while the peer exports the service, but offers no address for it. `expiresAt` is the expiry of the caller's share. */
  outage: z.object({ expiresAt: z.string().optional() }).optional(),
  /** Why a chain uses this target only if no other one can serve the call: a `LastResortCause` (mesh/failures/avoidance.ts). */
  lastResort: z.string().optional(),
  /** True for a shared app and for an imported port: by default, a response may take `longWaitMs` to begin. */
  waitsLong: z.boolean().optional(),
  /** Set if the listener refuses foreign web pages (mesh/match/web-access.ts). */
  webAccess: webAccess.optional(),
  /** The same only for calls to a port, if the registration has no list of origins. */
  portAccess: webAccess.optional(),
  /** The same for calls by name, on a host with `up --dns`. */
  nameAccess: webAccess.optional(),
  /** True for an imported port that admits no other origin. It refuses browsers that send the cookies of `localhost`. */
  refusesLocalCookies: z.boolean().optional(),
  connectTimeoutMs: z.number().default(5000),
  /** Overrides the proxy's request timeout; 0 for none. */
  requestTimeoutMs: z.number().optional(),
  /** False gives each TCP connection a TLS connection of its own. */
  tcpMultiplexing: z.boolean().optional(),
  /** At a terminating gateway: requests keep their Host, even if the instance has a host name. */
  keepsHost: z.boolean().optional(),
  /** Name of the `endpoints` resource. */
  endpoints: z.string(),
  /** This setting and the next three are absent if not configured; the proxy then applies its defaults. */
  balance: Balance.optional(),
  limits: CircuitLimits.optional(),
  passiveHealthCheck: OutlierLimits.optional(),
  retry: RetryLimits.optional(),
  /** True if the policy in `balance` was configured for a service of a peer. It then replaces the exporter's policy. */
  hasOwnPolicy: z.boolean().optional(),
})
export type UpstreamResource = z.infer<typeof UpstreamResource>

/** True if the upstream's endpoints are mesh gateways; false if they are the sidecars of its instances. */
export function isBehindGateways({ peer, throughGateways }: UpstreamResource): boolean {
  return peer !== '' || throughGateways === true
}

/** A discovery chain with its listener. Resource name: the service that the app dials. */
export const ChainResource = z.object({
  protocol: z.string(),
  /** Absent at a gateway. */
  listen: listen.optional(),
  chain: DiscoveryChain,
  /** Names of the targets' `upstream` resources, by target id. Unreachable targets are missing. */
  targets: z.record(z.string(), z.string()),
})
export type ChainResource = z.infer<typeof ChainResource>

/** Refusal reason for an address in the pod networks that is not in the mesh. A sidecar connects to such an address in plaintext. */
export const outsideMesh = 'outside'

/** `reason` is `unknown`, `unexported`, `unavailable` or `outsideMesh`. */
export const NameRefusal = z.object({ reason: z.string(), text: z.string() })
export type NameRefusal = z.infer<typeof NameRefusal>

/** One weighted destination of the connections to a Kubernetes Service: an `upstream` or `chain` resource, or a pod without a sidecar. */
export const Backend = z.object({ upstream: z.string().optional(), plaintext: address.optional(), weight: z.number() })
export type Backend = z.infer<typeof Backend>

/** A name that a sidecar has subscribed to. Resource name: `names.of` in lower case, a virtual address, or a `captured` one. */
export const NameResource = z.object({
  /** Name of the `upstream` or `chain` resource. Absent if there is a refusal. */
  upstream: z.string().optional(),
  /** If set, each connection goes to one of these backends. `upstream` is then ignored, and may be absent. */
  backends: z.array(Backend).optional(),
  /** Session affinity: connections go to the same backend until no connection has been made for this long. */
  affinityMs: z.number().optional(),
  /** The virtual address. */
  address: z.string().optional(),
  refusal: NameRefusal.optional(),
  /** Only in `names.allCallable`: the upstream of each virtual or captured address. */
  byAddress: z.record(z.string(), z.string()).optional(),
})
export type NameResource = z.infer<typeof NameResource>

export const Endpoint = z.object({
  id: z.string(),
  address: z.string(),
  port: z.number().int(),
  weight: z.number().int().default(1),
  healthy: z.boolean(),
  /**
   * True if the endpoint's node is cut off from the servers, or being evicted. Its proxy would learn neither of its removal nor of later
   * revocations, so removing the endpoint closes its connections.
   */
  isLost: z.boolean().optional(),
  /** Absent if unknown. */
  locality: Locality.optional(),
})
export type Endpoint = z.infer<typeof Endpoint> & {
  /** Set by a proxy on a copy of a gateway's endpoint that leads to one instance behind it (balance/peer-instances.ts). No snapshot has it. */
  readonly keyed?: { readonly gateway: Endpoint; readonly instance: Endpoint }
}

/**
 * The only fields of a snapshot that a client agent updates while no server responds. It derives them from the services and checks of its
 * own host.
 */
export const hostHealthFields = {
  self: ['draining', 'refusesCallers', 'deregistered', 'app'],
  endpoint: ['healthy'],
} as const satisfies { self: (keyof Self)[]; endpoint: (keyof Endpoint)[] }

/** Identifies an endpoint by its address: two endpoints with the same address are the same place. */
export function addressOf({ address, port }: { address: string; port: number }): string {
  return `${address}:${port}`
}

/** The endpoints of a service. Resource name: chosen by the agent, referred to by other resources. */
export const Endpoints = z.object({
  endpoints: z.array(Endpoint),
  /** If the endpoints are gateways: the known number of healthy instances behind them. */
  instances: z.number().int().optional(),
  /**
   * Set if the caller may choose among the instances behind the gateways (catalog/keyed-instances.ts). `balance` is the exporter's.
   * `caller` differs between proxies. A hash of the source address includes it, because every app calls its sidecar from 127.0.0.1.
   */
  keyed: z.object({ weights: InstanceWeights, balance: Balance.optional(), caller: z.string().optional() }).optional(),
  /** If the endpoints are this cluster's gateways: the addresses of the peer's gateways, to which they forward connections. */
  behind: z.array(z.string()).optional(),
  /** True if this cluster's gateways reach the peer over reverse sessions. */
  isReverse: z.boolean().optional(),
  /** If the endpoints are this cluster's gateways: the IDs of their last hot restarts. A new ID drains the connections through them. */
  restarts: z.array(z.string()).optional(),
})
export type Endpoints = z.infer<typeof Endpoints>

/**
 * A route of a gateway: an SNI, compared without regard to case, and its endpoints. Resource name: the SNI; for `imported` the upstream's
 * name.
 */
export const SniRoute = z.object({
  sni: z.string(),
  service: z.string(),
  peer: z.string(),
  /**
   * For routes between partitions, where `peer` is empty: the partition that an `imported` service comes from, or `*` for an `exported`
   * one.
   */
  partition: z.string().optional(),
  endpoints: z.string(),
  /** `exported` only: terminate TLS here, and route requests by the upstream or chain of this name. If absent, bytes pass through. */
  upstream: z.string().optional(),
  /** With `upstream`: true if the peer's callers may ask for a subset. */
  keepsSubsets: z.boolean().optional(),
  /** True if the passed-through traffic is HTTP or gRPC, so that an endpoint that shuts down can tell its callers itself. */
  hasRequests: z.boolean().optional(),
  /** Set while passed-through connections fail over: the service that gets them. */
  failover: z.string().optional(),
})
export type SniRoute = z.infer<typeof SniRoute>

/** A service outside the mesh that a terminating gateway serves. Resource name: the service, as for its `intentions`. */
export const LinkedService = z.object({
  /** The settings that a sidecar of the service would have, without an app. */
  self: Self,
  /** Names of the `jwt-provider` resources that its intentions refer to. */
  jwtProviders: z.array(z.string()),
  /** Server names in lower case, each with the `upstream` resource that has the instances of its subset. */
  serverNames: z.array(z.object({ name: z.string(), upstream: z.string() })),
  /** Files on the host of the gateway. Absent if the service is dialled without TLS. */
  tls: z
    .object({ caFile: z.string(), certFile: z.string().optional(), keyFile: z.string().optional(), sni: z.string().optional() })
    .optional(),
})
export type LinkedService = z.infer<typeof LinkedService>

/**
 * A gateway's settings for reverse sessions with one peer: connections that a gateway behind NAT opens to receive calls. Resource name: the
 * peer's name.
 */
export const Reverse = z.object({
  /** `answer`: sessions are forbidden, and the gateway only answers the peer's probes. */
  role: z.enum(['dial', 'accept', 'answer']),
  /** The peer's gateways, to open sessions to or to probe. */
  gateways: z.array(address),
  /** Whether calls reach the peer directly or over reverse sessions, as the cluster last detected. */
  way: z.enum(peerWays),
  /** True if `way` was ever `reverse`. Sidecars then keep calling the peer through the local gateways. */
  wasReverse: z.boolean().optional(),
})
export type Reverse = z.infer<typeof Reverse>

/**
 * The credentials of a guest, a partner that calls with client certificates, and the lower-case names that are exported to it, which may
 * include `*`. Only mesh gateways get them. Resource name: the guest's name.
 */
export const GuestResource = Guest.extend({ trustDomain: z.string(), exports: z.array(z.string()).default([]) })
export type GuestResource = z.infer<typeof GuestResource>

/**
 * The schema of each resource kind. The kinds of gateway routes are:
 * - `exported`: local services under external names, on the WAN and LAN address.
 * - `server`: this cluster's peering servers, on the WAN and LAN address.
 * - `internal`: local services under internal names, LAN only.
 * - `imported`: services of peers (mode local), LAN only, each in its peer's trust domain.
 * - `peer-server`: peering servers of clusters that this one dials, LAN only.
 */
const kinds = {
  self: Self,
  roots: Roots,
  intentions: Intentions,
  upstream: UpstreamResource,
  chain: ChainResource,
  name: NameResource,
  /**
   * Real addresses that lead into the mesh, as `host:port`, and the `PodRanges` of each partition, which may contain further mesh
   * addresses.
   */
  captured: z.object({
    addresses: z.array(z.string()),
    podRanges: z.array(z.object({ networks: z.array(z.string()), ports: z.array(z.number()) })).optional(),
  }),
  'jwt-provider': JwtProviderResource,
  endpoints: Endpoints,
  exported: SniRoute,
  server: SniRoute,
  internal: SniRoute,
  imported: SniRoute,
  'peer-server': SniRoute,
  reverse: Reverse,
  guest: GuestResource,
  listener: EdgeListener,
  linked: LinkedService,
} as const
export const resourceKinds = kinds
export type ResourceKind = keyof typeof kinds
export type ResourceValue<K extends ResourceKind> = z.infer<(typeof kinds)[K]>

export type Resource = { [K in ResourceKind]: { kind: K; name: string; version: string; value: ResourceValue<K> | null } }[ResourceKind]

/** Ends every set of resources that belong together. Also sent alone every few seconds, so that a proxy notices a dead agent. */
export interface SyncMarker {
  kind: 'sync'
  /** The store's revision that the preceding resources reflect. */
  revision: number
  /** Set by agents that are not servers: how long ago a server confirmed the resources. */
  ageMs?: number | undefined
  /** True if the snapshot equals the one whose digest the receiver sent, so that no resources were resent (wire/snapshots/snapshot-digest.ts). */
  isHeld?: boolean | undefined
  /** The wall clock of the server, or a client agent's estimate of it. */
  nowMs?: number | undefined
  /**
   * Key for the next request that changes the subscribed names. It comes in the first `sync`, and in each one that completes such a change
   * (wire/snapshots/name-subscriptions.ts).
   */
  namesKey?: string | undefined
  asks?: Asks | undefined
}

/**
 * Requests from a server to the proxy, valid until the next `sync`. The key is the subject: `traffic` (wire/proxies/traffic-report.ts), `taps`
 * (telemetry/tap.ts) or `confirm` (wire/proxies/internal-api.ts). Agents forward the requests without reading or storing them. A proxy ignores
 * subjects that it does not know.
 */
export const Asks = z.record(z.string(), z.unknown())
export type Asks = z.infer<typeof Asks>

export type SnapshotLine = Resource | SyncMarker

export type UpstreamName = Pick<UpstreamResource, 'service' | 'peer' | 'partition'>
