/**
 * Warns when a write drops a field that protects or connects callers. As in Consul, a write replaces these fields; restrictions.ts keeps
 * those of isthmus. test/mesh/validation/dropped-fields.test.ts fails for a field that is neither here nor declared harmless there.
 */
import { isObject, wireName } from '../../lib/shape.ts'
import type { ConfigEntry, ConfigEntryKind } from '../config/config-entry.ts'

const limitEnds = 'that limit no longer applies'
const defaultLimit = 'the default limit applies'
const anyToken = 'callers that are allowed, now or later, pass without that check of their JWT'
const defaultTls = 'the default TLS versions and ciphers are accepted'
const otherGateways = 'calls to peers may use other mesh gateways, which a firewall may block'
const uncaptured = 'sidecars may stop or start capturing the connections of their apps'
const unedited = 'that header passes unchanged'
const defaultTimeout = 'the default timeout applies, which may end slow calls'
const pagesRefused = 'the import no longer admits those web pages'
const plainText = 'clients may get plain text, another certificate or weaker TLS'

/** The consequence of dropping each field. A path includes all fields below it, and `*` stands for each key of a map. */
export const consequences: { readonly [K in ConfigEntryKind]?: Readonly<Record<string, string>> } = {
  'service-defaults': {
    mode: uncaptured,
    mutualTlsMode: 'proxy-defaults decides whether callers need mutual TLS',
    meshGateway: otherGateways,
    'upstreamConfig.defaults.meshGateway': otherGateways,
    'upstreamConfig.overrides.meshGateway': otherGateways,
    destination: 'calls to its addresses no longer pass the terminating gateway',
    virtualPorts: 'calls to that port are refused, or reach the service itself if no port is left',
    externalSni: 'callers send the server name of the mesh',
    maxInboundConnections: limitEnds,
    rateLimits: limitEnds,
    localRequestTimeoutMs: defaultTimeout,
  },
  'proxy-defaults': {
    mode: uncaptured,
    mutualTlsMode: 'callers need mutual TLS, unless a service allows otherwise',
    meshGateway: otherGateways,
    'accessLogs.enabled': 'calls are no longer logged',
    'config.max_inbound_connections': 'sidecars without a limit of their own accept any number of connections',
    'config.local_request_timeout_ms': defaultTimeout,
    'config.local_idle_timeout_ms': defaultTimeout,
    'config.isthmus_outage_tolerance_ms': 'connections survive only outages of the default length',
  },
  mesh: {
    'transparentProxy.meshDestinationsOnly': 'apps may dial addresses outside the mesh',
    tls: defaultTls,
    'http.sanitizeXForwardedClientCert': "apps get their callers' certificates in a header",
    'http.incoming.requestNormalization': 'intentions see requests with the default normalization',
    'peering.peerThroughMeshGateways': 'peers must reach the servers directly, or their peerings disconnect',
    peerLimits: limitEnds,
    'guests.certificate': 'gateways present their own certificate, which guests may not trust',
  },
  'imported-services': {
    'services.hosts': 'apps resolve those names outside the mesh',
    'services.allowedOrigins': pagesRefused,
    'allPeers.allowedOrigins': pagesRefused,
  },
  'service-intentions': { jwt: anyToken, 'sources.permissions.jwt': anyToken, 'sources.limits': limitEnds },
  'sameness-group': {
    defaultForFailover: 'services without a resolver no longer fail over to the members',
    includeLocal: 'redirects and queries skip the local instances, and the intentions for the group no longer apply to local callers',
  },
  'service-resolver': {
    defaultSubset: 'callers reach all instances',
    'subsets.*.filter': 'that subset or member no longer selects its instances',
    redirect: 'calls to this name no longer reach that target',
    failover: 'calls no longer fail over to that target',
  },
  'service-router': {
    'routes.destination.requestHeaders': unedited,
    'routes.destination.responseHeaders': unedited,
    'routes.destination.perTryTimeoutMs': 'a slow attempt can use up the whole RequestTimeout',
  },
  'service-splitter': { 'splits.requestHeaders': unedited, 'splits.responseHeaders': unedited },
  'jwt-provider': {
    issuer: 'tokens of any issuer are accepted',
    audiences: 'tokens for any audience are accepted',
    locations: 'tokens that are sent there may not be found',
    forwarding: 'apps no longer get the verified claims in that form',
    'jsonWebKeySet.remote.jwksCluster': 'the keys are fetched with the default trust and timeout',
  },
  'ingress-gateway': {
    tls: plainText,
    defaults: defaultLimit,
    'listeners.tls': plainText,
    'listeners.services.tls': plainText,
    'listeners.services.hosts': 'the service is reached only under its default host name',
    'listeners.services.requestHeaders': unedited,
    'listeners.services.responseHeaders': unedited,
    'listeners.services.maxConnections': defaultLimit,
    'listeners.services.maxPendingRequests': defaultLimit,
    'listeners.services.maxConcurrentRequests': defaultLimit,
  },
  'terminating-gateway': {
    'services.caFile': 'the gateway calls that service in plain text',
    'services.certFile': 'the gateway presents no client certificate',
    'services.sni': "the gateway no longer expects that name in the service's certificate",
    'services.disableAutoHostRewrite': 'the gateway rewrites the Host header',
  },
  'api-gateway': {
    'listeners.hostname': 'the listener serves any host name',
    'listeners.tls': plainText,
    'listeners.default': anyToken,
    'listeners.override': anyToken,
  },
  'http-route': {
    hostnames: 'the route serves all host names of its listeners',
    'parents.sectionName': 'the route is served on all listeners of the gateway',
    'rules.filters.jwt': anyToken,
    'rules.filters.headers': unedited,
    'rules.responseFilters': unedited,
    'rules.services.filters.headers': unedited,
    'rules.services.responseFilters': unedited,
  },
  'tcp-route': { 'parents.sectionName': 'the route is served on all listeners of the gateway' },
}

/** restrictions.ts reports the removal of these blocks. Only a field that is dropped from a remaining block is reported here. */
const keptBlocks = new Set(['rateLimits', 'peerLimits', 'guests', 'limits'])
/** Calls go on after one of these entries is deleted. Deleting an entry of another kind also ends what its fields protected. */
const settingKinds = new Set<ConfigEntryKind>(['service-defaults', 'proxy-defaults', 'mesh', 'service-resolver', 'service-intentions'])

/** `next` is the entry as it will be stored; undefined for a deletion. */
export function droppedFieldNotes(stored: ConfigEntry | undefined, next: ConfigEntry | undefined, { skipsLimits = false } = {}): string[] {
  if (!stored || (!next && !settingKinds.has(stored.kind))) return []
  return Object.entries(consequences[stored.kind] ?? {}).flatMap(([path, consequence]) => {
    if (skipsLimits && consequence === limitEnds) return []
    const [first] = dropped(stored, next, path.split('.'), '')
    return first === undefined ? [] : `this removes ${first.slice(1, maxPathLength)}, so ${consequence}`
  })
}

/** A path may contain the user's names, and all warnings of a write are sent in one HTTP header. */
const maxPathLength = 200
/** The fields whose keys the user chooses. */
const maps = /\.(?:Config|Subsets|Failover|Add|Set)$/

/** The lists whose items are settings of calls that go on without them. */
const settingLists = /\.(?:Overrides|Rules|Routes|VerifyClaims|Remove|Targets)$/

/** Yields the paths, at or below `steps`, that are set in `before` and not in `after`. */
function* dropped(before: unknown, after: unknown, steps: readonly string[], at: string): Iterable<string> {
  if (before === after) return
  if (steps.length === 0 && !isSet(after)) {
    if (isSet(before)) yield at
  } else if (Array.isArray(before)) {
    const items: unknown[] = Array.isArray(after) ? after : []
    const byIdentity = new Map(items.map(each => [identityOf(each), each]))
    for (const [i, item] of (before as unknown[]).entries()) {
      const name = nameOf(item)
      const counterpart = byIdentity.get(identityOf(item)) ?? (name ? undefined : items[i])
      // Removing a listener, a caller or a permission also ends the calls that its fields applied to.
      if (counterpart || settingLists.test(at)) yield* dropped(item, counterpart, steps, `${at}[${name || i}]`)
    }
  } else if (isObject(before)) {
    const [step = '*', ...rest] = steps
    for (const key of step === '*' ? Object.keys(before) : [step]) {
      const value = isObject(after) ? after[key] : undefined
      if (isSet(value) || !keptBlocks.has(key)) yield* dropped(before[key], value, rest, `${at}.${maps.test(at) ? key : wireName(key)}`)
    }
  }
}

function nameOf(item: unknown): string {
  return isObject(item)
    ? [item['name'] ?? item['port'], item['peer'], item['partition'], item['samenessGroup']].filter(Boolean).join('@')
    : ''
}

/** Rules, routes and permissions have no names, and are recognized by the requests that they match. */
function identityOf(item: unknown): string {
  return nameOf(item) || JSON.stringify(isObject(item) ? (item['matches'] ?? item['match'] ?? item['http'] ?? item) : item)
}

function isSet(value: unknown): boolean {
  return typeof value === 'object' && value !== null ? Object.values(value).some(isSet) : Boolean(value)
}
