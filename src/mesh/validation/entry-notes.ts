/**
 * Produces the warnings (notes) for writing a config entry: each names a setting that is stored but has no effect, and says what happens
 * instead.
 */
import { auditMeta, auditNote } from '../authorization/intention-sources.ts'
import { defaultPartition } from '../names/partition-name.ts'
import { isHttpLike } from '../config/protocol.ts'
import type { ConfigEntry, Mesh, ProxyDefaults, ServiceDefaults } from '../config/config-entry.ts'
import type { HttpRoute } from '../config/gateway-entry.ts'
import { envoyKeyNote, notForEnvoys, onlyForEnvoys } from '../catalog/envoy-keys.ts'
import { customLogNote, envoyHostsNote, envoyQuotaNote, hasCustomLog } from '../config/envoy-limits.ts'
import { providerNotes } from '../config/jwt-provider.ts'
import { meshTlsNotes } from '../config/mesh-tls.ts'
import { metricsKeys } from '../config/metrics-settings.ts'
import { quotaText } from '../config/quotas.ts'
import type { ServiceRouter } from '../config/routing-entry.ts'
import { perTryTimeoutNotes, shortTimeoutNotes } from './timeout-notes.ts'
import { numberOf, outageToleranceKey } from '../config/proxy-settings.ts'
import { reverseKey } from '../peering/peer-way.ts'
import { formatNotes } from '../telemetry/log-format.ts'
import { isTracingKey, tracingNotes } from '../config/tracing-settings.ts'
import { headerNotes } from './header-notes.ts'
import { memberKey, membersOfGroup } from '../config/sameness-group.ts'

/** Limited, because all warnings for an entry are sent in one HTTP header. */
const maxNameNotes = 5
const maxKeyNotes = 20

/** `mayHaveEnvoys` is undefined if the caller does not know the proxies. */
export function entryNotes(entry: ConfigEntry, { mayHaveEnvoys }: { mayHaveEnvoys?: boolean } = {}): string[] {
  return [
    ...notesByKind(entry),
    ...boundaryNotes(entry),
    ...headerNotes(entry).slice(0, maxNameNotes),
    ...(mayHaveEnvoys === false ? [] : envoyNotes(entry)),
  ]
}

/** Warns where a restriction covers less than the entry's author may expect. */
function* boundaryNotes(entry: ConfigEntry): Iterable<string> {
  if (entry.kind === 'mesh' && entry.transparentProxy.meshDestinationsOnly)
    yield "MeshDestinationsOnly does not restrict UDP, such as QUIC, or connections to the host's own addresses: use a firewall for those"
  if (entry.kind === 'service-defaults' && entry.destination?.addresses?.some(each => /^[^:]*[a-z][^:]*$/i.test(each)))
    yield 'an app that sends another host name to the same address bypasses this Destination; set MeshDestinationsOnly in the mesh entry to refuse that'
}

function* envoyNotes(entry: ConfigEntry): Iterable<string> {
  const sources = entry.kind === 'service-intentions' ? entry.sources : []
  if (sources.some(each => quotaText(each.limits)) || (entry.kind === 'mesh' && entry.peerLimits?.length)) yield envoyQuotaNote
  if (entry.kind === 'imported-services' && entry.services.some(each => each.hosts?.length)) yield envoyHostsNote
  if (entry.kind !== 'service-defaults') return
  const { routes = [], requestsPerSecond } = entry.rateLimits?.instanceLevel ?? {}
  if (routes.length > 0 && !isHttpLike(entry.protocol || 'tcp')) yield 'the Routes of RateLimits need an HTTP service'
  if (requestsPerSecond && (entry.protocol || 'tcp') === 'tcp')
    yield 'for a tcp service, RateLimits counts connections, and an Envoy does not enforce it'
}

function notesByKind(entry: ConfigEntry): string[] {
  if (entry.kind === 'mesh') return [...meshTlsNotes(entry), ...notesOfRows(meshNotes(entry))]
  if (entry.kind === 'service-intentions')
    return [...(entry.meta?.[auditMeta] === 'true' ? [auditNote(entry.name)] : []), ...intentionNameNotes(entry)]
  const notes =
    entry.kind === 'jwt-provider'
      ? providerNotes(entry)
      : entry.kind === 'proxy-defaults' || entry.kind === 'service-defaults'
        ? defaultsNotes(entry)
        : entry.kind === 'service-router' || entry.kind === 'http-route'
          ? routerNotes(entry)
          : []
  return [
    ...notesOfRows(notes),
    ...shortTimeoutNotes(entry),
    ...(entry.kind === 'service-router' ? perTryTimeoutNotes(entry) : []),
    ...(entry.kind === 'proxy-defaults' ? recordingNotes(entry) : []),
  ]
}

/** Warns if the default sameness group prefers another member to the local instances, which a failover cannot do. */
export function defaultGroupNotes(entry: ConfigEntry, partition: string): string[] {
  if (entry.kind !== 'sameness-group' || !entry.defaultForFailover) return []
  const isLocalLater = membersOfGroup(entry, partition).findIndex(each => memberKey(each) === '') > 0
  return isLocalLater
    ? ['DefaultForFailover tries the local instances first; to prefer another member, write a resolver with a Redirect to the group']
    : []
}

/** Warns if an ingress gateway outside the default partition serves TLS with a certificate from the cluster's CA. */
export function sharedCaNotes(entry: ConfigEntry, partition: string): string[] {
  if (entry.kind !== 'ingress-gateway' || partition === defaultPartition) return []
  if (!entry.tls.enabled && !entry.listeners?.some(({ tls }) => tls?.enabled)) return []
  return [
    "the cluster's CA signs these hosts for any partition, and no name of a server: use a certificate entry if clients must identify this team",
  ]
}

/** Warns if a resolver leads to a datacenter other than `own`. */
export function datacenterNotes(entry: ConfigEntry, own: string): string[] {
  if (entry.kind !== 'service-resolver') return []
  const ofFailover = Object.values(entry.failover ?? {}).flatMap(({ datacenters = [], targets = [] }) => [
    ...datacenters,
    ...targets.map(({ datacenter }) => datacenter),
  ])
  const other = [entry.redirect?.datacenter, ...ofFailover].find(name => name && name !== own)
  const instead = 'there is no WAN federation; connect the clusters by a peering and write Peer in place of the datacenter'
  return other === undefined ? [] : [`no call goes to the datacenter ${JSON.stringify(other)}: ${instead}`]
}

/**
 * Warns of intention names that do not match as intended. Commands and UI pages write a peer's service as `web@east` or `peer:east/web`,
 * but in an entry that is the name of a local service.
 */
function intentionNameNotes({ name, sources }: Extract<ConfigEntry, { kind: 'service-intentions' }>): string[] {
  const ofPeer = /@|^peer:/
  const local = (text: string) => `${JSON.stringify(text)} is treated as the name of a service of this cluster`
  const notes = [
    ...(ofPeer.test(name) ? [`${local(name)}: intentions for a service of a peer are written in its own cluster`] : []),
    ...sources
      .filter(each => !each.peer && ofPeer.test(each.name))
      .map(each => `the source ${local(each.name)}, and matches no caller of a peer: name the service in Name, and the peer in Peer`),
    ...sources
      .filter(({ peer = '' }) => peer !== peer.toLowerCase().trim())
      .map(each => `the Peer ${JSON.stringify(each.peer)} matches no caller, because the names of peers are in lower case, without spaces`),
    ...[name, ...sources.map(each => each.name)]
      .filter(each => each !== each.trim())
      .map(each => `${JSON.stringify(each)} begins or ends with whitespace, and does not match ${JSON.stringify(each.trim())}`),
  ]
  return notes.slice(0, maxNameNotes)
}

/** Problems with the settings for access logs and traces, in proxy-defaults or a registration. */
export function recordingNotes({ accessLogs, config }: Partial<Pick<ProxyDefaults, 'accessLogs' | 'config'>>): string[] {
  const custom = hasCustomLog(config) ? [`Config: ${customLogNote}`] : []
  return [...(accessLogs?.enabled ? formatNotes(accessLogs) : []), ...tracingNotes(config), ...custom]
}

/** A setting, its value, and what happens instead. */
type Row = [name: string, value: unknown, instead: string]

/** Notes for the settings that have a value. */
export function notesOfRows(rows: readonly Row[]): string[] {
  return rows.flatMap(([name, value, instead]) => (isSet(value) ? [`${name} changes nothing here: ${instead}`] : []))
}

/** Rows for the settings that proxy-defaults, service-defaults and proxy registrations have in common. */
export function sharedRows({ envoyExtensions }: { envoyExtensions?: unknown }): Row[] {
  return [['EnvoyExtensions', envoyExtensions, notForEnvoys]]
}

function meshNotes({ validateClusters }: Mesh): Row[] {
  return [['ValidateClusters', validateClusters, 'a proxy always gets a cluster before the routes that lead to it']]
}

/** The keys of `Config` in proxy-defaults that take effect, beside those for metrics and traces. */
export const centralKeys = new Set([
  'protocol',
  'max_inbound_connections',
  'local_connect_timeout_ms',
  'local_request_timeout_ms',
  'local_idle_timeout_ms',
  outageToleranceKey,
  reverseKey,
])
const notCentral = 'proxies do not read this key from proxy-defaults'

function defaultsNotes(entry: ProxyDefaults | ServiceDefaults): Row[] {
  const shared = sharedRows(entry)
  if (entry.kind === 'proxy-defaults') {
    const names = Object.keys(entry.config ?? {}).filter(
      name => !centralKeys.has(name) && !Object.hasOwn(metricsKeys, name) && !isTracingKey(name, entry.config!),
    )
    return [
      ...shared,
      [
        `Config.${outageToleranceKey}`,
        numberOf(entry.config?.[outageToleranceKey] ?? 0) === undefined,
        'write a number of milliseconds that is not negative',
      ],
      ...Object.entries(metricsKeys).map(([name, judge]): Row => {
        const problem = judge(entry.config?.[name] ?? '')
        return [`Config.${name}`, problem, problem ?? '']
      }),
      ...names
        .slice(0, maxKeyNotes)
        .map((name): Row => [`Config.${name}`, true, name.startsWith('envoy_') ? envoyKeyNote(name, entry.config![name]) : notCentral]),
    ]
  }
  const { upstreamConfig, balanceInboundConnections } = entry
  const upstreams = [upstreamConfig?.defaults, ...(upstreamConfig?.overrides ?? [])]
  return [
    ...shared,
    ['BalanceInboundConnections', balanceInboundConnections, `workers share connections evenly; ${onlyForEnvoys}`],
    [
      'UpstreamConfig.Protocol',
      upstreams.some(each => each?.protocol),
      'set Protocol in the service-defaults of the upstream, or Config.protocol of the upstream in the registration',
    ],
    ['UpstreamConfig.EnvoyListenerJSON', upstreams.find(each => each?.envoyListenerJson)?.envoyListenerJson, onlyForEnvoys],
    [
      'UpstreamConfig.BalanceOutboundConnections',
      upstreams.find(each => each?.balanceOutboundConnections)?.balanceOutboundConnections,
      `workers share connections evenly; ${onlyForEnvoys}`,
    ],
    ['UpstreamConfig.EnvoyClusterJSON', upstreams.find(each => each?.envoyClusterJson)?.envoyClusterJson, onlyForEnvoys],
  ]
}

function routerNotes(entry: ServiceRouter | HttpRoute): Row[] {
  const retries =
    entry.kind === 'service-router'
      ? entry.routes?.map(({ destination }) => destination)
      : entry.rules?.flatMap(rule => [rule, ...rule.services].map(({ filters }) => filters.retryFilter))
  const conditions = (retries ?? []).flatMap(each => each?.retryOn ?? [])
  return [
    [
      'RetryOn envoy-ratelimited',
      conditions.includes('envoy-ratelimited'),
      'no proxy reports this condition; name the status in RetryOnStatusCodes',
    ],
  ]
}

function isSet(value: unknown): boolean {
  if (typeof value !== 'object' || value === null) return Boolean(value)
  return Object.values(value).some(isSet)
}
