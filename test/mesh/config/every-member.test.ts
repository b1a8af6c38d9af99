// No member of a config entry is taken in silence: it is listed here as served, or setting it is refused or gets a note. A new member fails until it is one of them.
import t from 'tap'
import { checkConfigEntry } from '../../../src/mesh/validation/config-entry-check.ts'
import { configEntryKinds, type ConfigEntryKind } from '../../../src/mesh/config/config-entry.ts'
import { datacenterNotes, entryNotes } from '../../../src/mesh/validation/entry-notes.ts'
import { membersOf, parentIn, under, words, type Tree } from '../../support/entry-members.ts'

const limits = 'maxConnections maxPendingRequests maxConcurrentRequests'
const rate = 'requestsPerSecond requestsMaxBurst'
const headerEdits = under('requestHeaders responseHeaders', 'add set remove')
const httpMatch = `pathExact pathPrefix pathRegex methods ${under('header', 'name present exact prefix suffix regex invert')}`
const jwt = under('jwt.providers', 'name verifyClaims.path verifyClaims.value')
const tls = 'tlsMinVersion tlsMaxVersion cipherSuites'
const proxy = `mode mutualTlsMode ${under('transparentProxy', 'outboundListenerPort dialedDirectly')} meshGateway.mode expose.checks ${under('expose.paths', 'listenerPort path localPathPort protocol')}`
const outliers = under('passiveHealthCheck', 'intervalMs maxFailures enforcingConsecutive5xx maxEjectionPercent baseEjectionTimeMs')
const retries = 'numRetries retryOnConnectFailure retryOn retryOnStatusCodes'
const filters = `headers urlRewrite ${under('retryFilter', retries)} ${under('timeoutFilter', 'requestTimeoutMs idleTimeoutMs')}`
const parents = under('parents', 'kind name sectionName')

/** Members that take effect. One that is kept as it was written, such as `config`, counts as one member. */
const served: Record<ConfigEntryKind, string> = {
  'service-defaults': `${proxy} protocol destination.addresses destination.port virtualPorts.port virtualPorts.service externalSni maxInboundConnections localConnectTimeoutMs localRequestTimeoutMs
    ${under('rateLimits.instanceLevel', `${rate} ${under('routes', `${rate} pathExact pathPrefix pathRegex`)}`)}
    ${under('upstreamConfig.overrides', 'name peer partition')}
    ${under('upstreamConfig.overrides upstreamConfig.defaults', `connectTimeoutMs meshGateway.mode ${under('limits', limits)} ${outliers}`)}`,
  'proxy-defaults': `${proxy} failoverPolicy.mode failoverPolicy.regions prioritizeByLocality.mode ${under('accessLogs', 'enabled disableListenerLogs type path jsonFormat textFormat')}`,
  mesh: `transparentProxy.meshDestinationsOnly allowEnablingPermissiveMutualTls ${under('tls.incoming tls.outgoing', tls)} http.sanitizeXForwardedClientCert peering.peerThroughMeshGateways hideTermsFromPeers
    guests.domain guests.certificate ${under('peerLimits', `peer ${rate} maxConcurrentRequests maxConnections bytesPerSecond`)}
    ${under('http.incoming.requestNormalization', 'insecureDisablePathNormalization mergeSlashes pathWithEscapedSlashesAction headersWithUnderscoresAction')}`,
  'exported-services': 'services.name services.consumers.peer services.consumers.partition services.consumers.samenessGroup',
  'sameness-group': 'defaultForFailover includeLocal members.peer members.partition',
  'imported-services': `${under('services', 'name callers hosts allowedOrigins')} ${under('allPeers', 'name callers allowedOrigins')}
    ${under('exceptions', 'peer name callers')}`,
  'service-intentions': `${jwt} ${under('sources', `name peer partition samenessGroup action expiresAt ${under('limits', `${rate} maxConcurrentRequests`)} ${under('permissions', `action ${jwt} ${under('http', `${httpMatch} header.contains header.ignoreCase`)}`)}`)}`,
  'service-resolver': `defaultSubset subsets.filter subsets.onlyPassing connectTimeoutMs requestTimeoutMs failover.service failover.serviceSubset failover.partition
    failover.samenessGroup failover.policy.mode failover.policy.regions redirect.samenessGroup prioritizeByLocality.mode
    ${under('redirect failover.targets', 'service serviceSubset peer partition')}
    ${under('loadBalancer', 'policy ringHashConfig.minimumRingSize ringHashConfig.maximumRingSize leastRequestConfig.choiceCount')}
    ${under('loadBalancer.hashPolicies', `field fieldValue sourceIp terminal ${under('cookieConfig', 'session ttlMs path')}`)}`,
  'service-router': `${under('routes.match.http', `${httpMatch} caseInsensitive ${under('queryParam', 'name present exact regex')}`)}
    ${under('routes.destination', `service serviceSubset peer partition prefixRewrite requestTimeoutMs idleTimeoutMs ${headerEdits}`)}
    ${under('routes.destination', `${retries} perTryTimeoutMs`)}`,
  'service-splitter': under('splits', `weight service serviceSubset peer partition ${headerEdits}`),
  'jwt-provider': `issuer audiences clockSkewSeconds forwarding.headerName forwarding.padForwardPayloadHeader ${under('jsonWebKeySet.local', 'jwks filename')}
    ${under('jsonWebKeySet.remote', 'uri requestTimeoutMs cacheDurationMs fetchAsynchronously useSni retryPolicy jwksCluster')}
    ${under('locations', 'header.name header.valuePrefix header.forward queryParam.name cookie.name')}`,
  'ingress-gateway': `${under('tls listeners.tls', `enabled sds.certResource ${tls}`)} listeners.port listeners.protocol
    ${under('listeners.services', `name partition hosts tls.sds.certResource ${headerEdits}`)} ${under('defaults listeners.services', `${limits} passiveHealthCheck`)}`,
  'terminating-gateway': under('services', 'name caFile certFile keyFile sni disableAutoHostRewrite'),
  'api-gateway': under(
    'listeners',
    `name hostname port protocol ${under('default override', jwt)} ${under('tls', 'certificates.kind certificates.name minVersion maxVersion cipherSuites')}`,
  ),
  'http-route': `${parents} hostnames rules.services.name rules.services.partition rules.services.weight ${under('rules.filters rules.services.filters', filters)}
    ${under('rules.filters', jwt)} rules.responseFilters.headers rules.services.responseFilters.headers
    ${under('rules.matches', 'headers method path.match path.value query')}`,
  'tcp-route': `${parents} services.name services.partition`,
  'inline-certificate': 'certificate privateKey',
  'file-system-certificate': 'certificate privateKey',
}

/** Members that ask for no effect. */
const withoutEffect = [
  // They identify or describe an entry.
  /^(?:kind|name|meta)$|^sources\.(?:description|type|legacy\w+)$/,
  // The agent sets them, and clients send them back.
  /^(?:createIndex|modifyIndex|status\.conditions|sources\.precedence|expose\.paths\.parsedFromCheck)$/,
  // They say where a certificate is, which is found by its name.
  /\.sds\.clusterName$|\.certificates\.sectionName$/,
]

/** Valid entries without notes, in which the other members are set: in the first entry that has the member's parent, else in the first. */
const examples: Partial<Record<ConfigEntryKind, object[]>> = {
  'service-defaults': [{}, { upstreamConfig: { overrides: [{ name: 'b' }] } }],
  'proxy-defaults': [{ name: 'global' }],
  'exported-services': [{ name: 'default', services: [{ name: 'a', consumers: [{ peer: 'b' }] }] }],
  'sameness-group': [{ members: [{ peer: 'b' }] }],
  'service-intentions': [{ sources: [{ name: 'b', action: 'allow' }] }],
  'service-resolver': [
    { failover: { '*': { service: 'b' } } },
    { failover: { '*': { targets: [{ service: 'b' }] } } },
    { redirect: { service: 'b' } },
  ],
  'http-route': [{ rules: [{ services: [{ name: 'b' }] }] }],
  'service-splitter': [{ splits: [{ weight: 100 }] }],
  'jwt-provider': [{ jsonWebKeySet: { local: { jwks: 'e30=' } } }],
}

/** Members to set together with one, and values in place of the sample of its type. */
const settings: Record<string, Record<string, unknown>> = {
  mode: { mode: 'transparent' },
  mutualTlsMode: { mutualTlsMode: 'permissive' },
  balanceInboundConnections: { balanceInboundConnections: 'exact_balance' },
  balanceOutboundConnections: { balanceOutboundConnections: 'exact_balance' },
  protocol: { protocol: 'http2' },
  'failoverPolicy.mode': { mode: 'order-by-locality' },
  destination: { addresses: ['a.example'], port: 1 },
  envoyExtensions: { name: 'builtin/lua' },
  verifyClaims: { path: ['a'], value: 'b' },
  'consumers.samenessGroup': { peer: '' },
}

/** The refusal, or else the notes. */
function told(kind: ConfigEntryKind, given: Tree): { refusal: string | undefined; notes: string[] } {
  const entry = configEntryKinds[kind].parse({ kind, name: 'a', ...given })
  return { refusal: checkConfigEntry(entry), notes: [...entryNotes(entry), ...datacenterNotes(entry, 'dc1')] }
}

for (const kind of Object.keys(configEntryKinds) as ConfigEntryKind[]) {
  t.test(`each member of ${kind} is served, refused or noted`, async t => {
    const members = membersOf(configEntryKinds[kind].shape)
    const listed = words(served[kind])
    t.same(
      listed.filter(path => !members.some(each => each.path === path)),
      [],
      'the list has only members',
    )
    for (const member of members.filter(({ path }) => !listed.includes(path) && !withoutEffect.some(each => each.test(path)))) {
      const all = (examples[kind] ?? [{}]) as Tree[]
      const entry = structuredClone(all.find(each => parentIn(each, member, false)) ?? all[0]!)
      t.same(told(kind, entry), { refusal: undefined, notes: [] }, 'the example alone is taken without a note')
      const names = member.path.split('.')
      const own = [names.slice(-2).join('.'), names.at(-1)!, names.at(-2)].map(key => settings[key ?? '']).find(Boolean)
      Object.assign(parentIn(entry, member, true)!, { [names.at(-1)!]: member.sample }, own)
      const { refusal, notes } = told(kind, entry)
      if (refusal === undefined) t.not(notes.length, 0, `${member.path} gets a note`)
      else t.match(refusal, /enterprise|must be empty|belongs in/i, `${member.path} is refused whatever its value`)
    }
  })
}
