// A write never silently drops a setting that protects or connects partners. A new field or key fails here until it is classified.
import { readdirSync, readFileSync } from 'node:fs'
import t from 'tap'
import { configEntryKinds, parseConfigEntry, type ConfigEntry, type ConfigEntryKind } from '../../../src/mesh/config/config-entry.ts'
import { keptKeys } from '../../../src/mesh/validation/kept-keys.ts'
import { consequences } from '../../../src/mesh/validation/dropped-fields.ts'
import { EntrySet } from '../../../src/mesh/validation/entry-set.ts'
import { keepRestrictions, restrictionNotes, restrictionWarnings } from '../../../src/mesh/validation/restrictions.ts'
import { membersOf, parentIn, under, words, type Tree } from '../../support/entry-members.ts'

type Paths = Partial<Record<ConfigEntryKind, string>>

const httpMatch = `pathExact pathPrefix pathRegex methods ${under('header', 'name present exact prefix suffix regex invert')}`
const target = 'service serviceSubset peer namespace partition'
const retries = 'numRetries retryOn retryOnStatusCodes retryOnConnectFailure'
const proxy = `${under('transparentProxy', 'outboundListenerPort dialedDirectly')} expose.checks
  ${under('expose.paths', 'listenerPort path localPathPort protocol parsedFromCheck')}
  ${under('envoyExtensions', 'name required arguments consulVersion envoyVersion')}`
const upstream = `name peer partition protocol connectTimeoutMs envoyListenerJson envoyClusterJson balanceOutboundConnections
  ${under('limits', 'maxConnections maxPendingRequests maxConcurrentRequests')}
  ${under('passiveHealthCheck', 'intervalMs maxFailures enforcingConsecutive5xx maxEjectionPercent baseEjectionTimeMs')}`

/** These fields say which calls are allowed and where they lead. Writing them is the purpose of their entry, and `whatif` compares calls. */
const decideCalls: Paths = {
  'service-defaults': 'protocol',
  'exported-services': under('services', `name namespace ${under('consumers', 'peer partition samenessGroup')}`),
  'imported-services': `${under('services', 'name callers')} ${under('allPeers', 'name callers')} ${under('exceptions', 'peer name callers')}`,
  'service-intentions': under(
    'sources',
    `name peer partition action permissions.action ${under('permissions.http', `${httpMatch} header.contains header.ignoreCase`)}`,
  ),
  'sameness-group': 'members.peer members.partition',
  'service-router': `${under('routes.match.http', `${httpMatch} caseInsensitive ${under('queryParam', 'name present exact regex')}`)}
    ${under('routes.destination', `${target} prefixRewrite`)}`,
  'service-splitter': under('splits', `weight ${target}`),
  'ingress-gateway': under('listeners', 'port protocol services.name services.partition'),
  'terminating-gateway': 'services.name',
  'api-gateway': under('listeners', 'name port protocol'),
  'http-route': `parents.kind parents.name ${under('rules.matches', 'headers method query path.match path.value')}
    ${under('rules.services', 'name partition weight filters.urlRewrite')} rules.filters.urlRewrite`,
  'tcp-route': 'parents.kind parents.name services.name services.partition',
}

/** These fields tune, describe or loosen, have no effect, or cannot be omitted from a valid entry. */
const harmless: Paths = {
  'service-defaults': `${proxy} localConnectTimeoutMs balanceInboundConnections ${under('upstreamConfig.overrides upstreamConfig.defaults', upstream)}`,
  'proxy-defaults': `${proxy} prioritizeByLocality.mode failoverPolicy.mode failoverPolicy.regions
    ${under('accessLogs', 'disableListenerLogs type path jsonFormat textFormat')}`,
  mesh: 'allowEnablingPermissiveMutualTls validateClusters',
  'service-intentions': under('sources', 'precedence type description legacyId legacyMeta legacyCreateTime legacyUpdateTime samenessGroup'),
  'service-resolver': `subsets.onlyPassing prioritizeByLocality.mode connectTimeoutMs requestTimeoutMs
    ${under('loadBalancer', 'policy ringHashConfig.minimumRingSize ringHashConfig.maximumRingSize leastRequestConfig.choiceCount')}
    ${under('loadBalancer.hashPolicies', `field fieldValue sourceIp terminal ${under('cookieConfig', 'session ttlMs path')}`)}`,
  'service-router': under('routes.destination', `requestTimeoutMs idleTimeoutMs ${retries}`),
  'jwt-provider': `clockSkewSeconds cacheConfig.size ${under('jsonWebKeySet.local', 'jwks filename')}
    ${under('jsonWebKeySet.remote', 'uri requestTimeoutMs cacheDurationMs fetchAsynchronously useSni retryPolicy')}`,
  'ingress-gateway': 'listeners.services.passiveHealthCheck',
  'terminating-gateway': 'services.keyFile',
  'http-route': `${under('rules.filters rules.services.filters', `${under('retryFilter', retries)} ${under('timeoutFilter', 'requestTimeoutMs idleTimeoutMs')}`)}
    ${under('rules.services.filters.jwt.providers', 'name verifyClaims.path verifyClaims.value')}`,
  'inline-certificate': 'certificate privateKey',
  'file-system-certificate': 'certificate privateKey',
}

/** The keys of `meta` and `config` are classified below. */
const common = 'kind name createIndex modifyIndex status.conditions meta config'

const otherKeys = {
  loosening: 'isthmus-audit isthmus-any-audience',
  notInConfigEntries: `isthmus-restart isthmus-sidecars-token isthmus-follows-file isthmus_wan_bind_address isthmus_wan_bind_port isthmus_hold_port isthmus_source_address
    isthmus_dedicated isthmus_http_proxy_port isthmus_terminate_http isthmus-served-elsewhere isthmus_both_loopbacks
    isthmus_allowed_origins isthmus_app_url isthmus_app_ca isthmus_app_server_name
    isthmus-dns isthmus-host-wide-names isthmus-notifies isthmus-max-connections isthmus-unserved isthmus-selects-instances isthmus-last-resort
    isthmus-keeps-subsets isthmus-subsets isthmus-lacking-subsets`,
}

for (const kind of Object.keys(configEntryKinds) as ConfigEntryKind[]) {
  t.test(`omitting a field of ${kind} gets a warning, unless it is listed here`, async t => {
    const listed = words(`${common} ${decideCalls[kind] ?? ''} ${harmless[kind] ?? ''}`)
    const silent = membersOf(configEntryKinds[kind].shape).filter(member => {
      if (listed.includes(member.path)) return false
      const field = member.path.split('.').at(-1)!
      const [before, after] = [true, false].map(hasField => {
        const entry: Tree = { kind, name: 'a', ...(kind === 'service-intentions' && { sources: [{ name: 'web' }] }) }
        // A block of limits or of guests counts only with one of these fields.
        const rest = /limits\./i.test(member.path)
          ? { requestsPerSecond: 1, requestsMaxBurst: 1 }
          : member.path.startsWith('guests.') && { domain: 'a' }
        Object.assign(parentIn(entry, member, true)!, rest, { [field]: hasField ? member.sample : undefined })
        return entry as ConfigEntry
      })
      return restrictionNotes(before, after).length === 0
    })
    t.same(
      silent.map(each => each.path),
      [],
      'keep these in restrictions.ts, warn in dropped-fields.ts, or list them here',
    )
  })
}

t.test('each Meta and Config key of isthmus is classified', async t => {
  const files = readdirSync('src', { recursive: true, encoding: 'utf8' }).filter(each => each.endsWith('.ts'))
  const declaration = /(?:(?:Meta|Key)s? = |\b(?:meta|config)(?:\?\.)?\[)'(isthmus[-_][\w-]+)'/g
  const used = files.flatMap(file => [...readFileSync(`src/${file}`, 'utf8').matchAll(declaration)].map(each => each[1]!))
  const kept: string[] = keptKeys.map(each => each.key)
  const known = new Set([...kept, ...Object.values(otherKeys).flatMap(words)])
  t.same(
    used.filter(key => !known.has(key) && !consequences['proxy-defaults']![`config.${key}`]),
    [],
    'add these to keptKeys, or list them here',
  )
  t.same(
    kept.filter(key => !used.includes(key)),
    [],
    'the search finds the known keys',
  )
})

function parse(given: object): ConfigEntry {
  const parsed = parseConfigEntry(given)
  if (!parsed.ok) throw new Error(parsed.text)
  return parsed.value
}

for (const { kind, block, key, what } of keptKeys) {
  t.test(`${what} is kept until it is removed`, async t => {
    const plain = { Kind: kind, Name: 'a' }
    const full = { ...plain, [block]: { [key]: block === 'Config' ? false : 'x' } }
    const stored = parse(full)
    t.same(keepRestrictions(stored, parse(plain)), stored, 'a write that omits it keeps it')
    t.match(restrictionNotes(stored, parse(plain)), [`this write keeps ${what}`], 'and says so')
    t.notMatch(JSON.stringify(keepRestrictions(stored, parse({ ...plain, [block]: { [key]: '' } }))), key, 'an empty value removes it')
    t.same(restrictionNotes(stored, parse(plain), { isComplete: true }), [`this removes ${what}`], 'so does a Kubernetes resource')
    t.same(restrictionNotes(stored, undefined), [`this removes ${what}`], 'a deletion warns')
  })
}

t.test('audit mode ends when it is omitted', async t => {
  const plain = { Kind: 'service-intentions', Name: 'a', Sources: [{ Name: 'web', Action: 'deny' }] }
  t.equal(keepRestrictions(parse({ ...plain, Meta: { 'isthmus-audit': 'true' } }), parse(plain)).meta, undefined)
})

t.test('a warning names the field and the consequence, also in whatif', async t => {
  const [before, after] = [parse({ Kind: 'mesh', Peering: { PeerThroughMeshGateways: true } }), parse({ Kind: 'mesh' })]
  const text = 'this removes Peering.PeerThroughMeshGateways, so peers must reach the servers directly, or their peerings disconnect'
  t.same(restrictionNotes(before, after), [text], 'for a write')
  t.same([...restrictionWarnings(new EntrySet([before]), new EntrySet([after]))], [`mesh/mesh: ${text}`], 'for whatif')
})

t.test('the items of a list are compared by name', async t => {
  const gateway = (...Services: object[]) => parse({ Kind: 'terminating-gateway', Name: 'a', Services })
  const [secure, plain] = [{ Name: 'db', CAFile: '/ca.pem' }, { Name: 'cache' }]
  t.same(restrictionNotes(gateway(secure, plain), gateway(plain, secure)), [], 'another order drops nothing')
  t.same(restrictionNotes(gateway(secure, plain), gateway(plain)), [], 'a removed service needs no protection')
  t.match(restrictionNotes(gateway(secure, plain), gateway(plain, { Name: 'db' })), ['Services[db].CAFile'], 'a dropped field is named')
})
