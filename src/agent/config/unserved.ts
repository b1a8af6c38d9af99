/**
 * The keys of Consul's agent configuration that are accepted without effect, each with a note that explains why (see `noted`). A key that is
 * neither here nor in `schema.ts` is an error.
 */
import * as z from 'zod'
import { parseDuration } from '../../lib/duration.ts'
import { block, noted } from './noted.ts'
import { unservedTls } from './tls-settings.ts'

const text = z.string()
const texts = z.array(z.string())
const flag = z.boolean()
const whole = z.number().int()
const span = z.string().refine(each => each === '' || parseDuration(each) !== undefined, 'must be a duration such as 10s')
const anything = z.record(z.string(), z.unknown())

const raft = 'there is no raft; the agent keeps its data in a store of its own'
const gossip = 'agents do not gossip'
const joined = 'an agent that joins always gets a certificate, with the id of its node'
const federation = 'there is no WAN federation; connect clusters by peering'
const former = 'a legacy alias of the current key'
const enterprise = 'it is a setting of Consul Enterprise, for a feature that isthmus lacks'
const ui = 'the web UI is built in, and gets its figures from the proxies'
const timing = 'it cannot be set'
const version = 'the version is that of the program'
const gossipTiming = {
  gossipNodes: whole,
  gossipInterval: span,
  probeInterval: span,
  probeTimeout: span,
  suspicionMult: whole,
  retransmitMult: whole,
}

const acl = {
  acl: block({
    enableTokenReplication: noted(flag, 'each cluster has tokens of its own', false),
    mspDisableBootstrap: noted(flag, enterprise),
    tokens: block({
      managedServiceProvider: noted(z.array(block({ accessorId: text, secretId: text })), enterprise),
      master: noted(text, former),
      agentMaster: noted(text, former),
    }),
  }).optional(),
  /** Deprecated names. `acl-settings.ts` renames them before this schema is applied. */
  aclAgentMasterToken: noted(text, former),
  aclAgentToken: noted(text, former),
  aclToken: noted(text, former),
  aclEnableKeyListPolicy: noted(flag, former),
  aclMasterToken: noted(text, former),
  aclReplicationToken: noted(text, former),
  enableAclReplication: noted(flag, former),
  aclDatacenter: noted(text, former),
  aclDefaultPolicy: noted(text, former),
  aclDownPolicy: noted(text, former),
  aclTtl: noted(span, former),
  aclEnforceVersion8: flag.optional().meta({ wire: 'acl_enforce_version_8', note: 'Consul also ignores it; remove it' }),
}

/** Consul's join methods that are not supported. An agent that depends on `autoConfig` to join is refused. */
const joining = {
  rejoinAfterLeave: noted(flag, 'a client always joins again, and servers discover each other through etcd', false, { client: '' }),
  serverRejoinAgeMax: noted(span, 'servers discover each other through etcd'),
  autoConfig: block({
    enabled: flag,
    introToken: text,
    introTokenFile: text,
    serverAddresses: texts,
    dnsSans: texts,
    ipSans: texts,
    authorization: noted(
      block({
        enabled: flag,
        static: block({
          claimAssertions: texts,
          allowReuse: flag,
          jwtSupportedAlgs: texts,
          boundAudiences: texts,
          claimMappings: z.record(z.string(), z.string()),
          listClaimMappings: z.record(z.string(), z.string()),
          oidcDiscoveryUrl: text,
          oidcDiscoveryCaCert: text,
          jwksUrl: text,
          jwksCaCert: text,
          jwtValidationPubKeys: texts,
          boundIssuer: text,
          expirationLeeway: span,
          notBeforeLeeway: span,
          clockSkewLeeway: span,
        }),
      }),
      'agents join with a join token: isthmus join-token create',
    ),
  }).optional(),
  autoEncrypt: block({
    tls: flag,
    dnsSan: noted(texts, joined),
    ipSan: noted(texts, joined),
    allowTls: noted(flag, joined, true),
  }).optional(),
}

const wan = {
  retryJoinWan: noted(texts, federation),
  startJoinWan: noted(texts, federation),
  retryIntervalWan: noted(span, federation),
  retryMaxWan: noted(whole, federation),
  reconnectTimeoutWan: noted(span, federation),
  primaryDatacenter: noted(text, `each cluster has a CA and intentions of its own; ${federation}`),
  primaryGateways: noted(texts, federation),
  primaryGatewaysInterval: noted(span, federation),
}

const gossiping = {
  advertiseReconnectTimeout: noted(span, 'the reconnect_timeout of the servers applies'),
  disableCoordinates: noted(flag, 'agents do not measure round trip times', true),
  disableKeyringFile: noted(flag, gossip, true),
  encryptVerifyIncoming: noted(flag, 'agents and servers always authenticate each other', true),
  encryptVerifyOutgoing: noted(flag, 'agents and servers always authenticate each other', true),
  gossipLan: noted(block(gossipTiming), gossip),
  gossipWan: noted(block(gossipTiming), gossip),
  serfLanAllowedCidrs: noted(texts, gossip),
  serfWanAllowedCidrs: noted(texts, gossip),
  serfLan: noted(text, gossip),
  serfWan: noted(text, gossip),
}

const storing = {
  autopilot: noted(
    block({
      cleanupDeadServers: flag,
      lastContactThreshold: span,
      maxTrailingLogs: whole,
      minQuorum: whole,
      serverStabilizationTime: span,
      disableUpgradeMigration: flag,
      redundancyZoneTag: text,
      upgradeVersionTag: text,
    }),
    raft,
  ),
  performance: noted(
    block({
      leaveDrainTime: span,
      raftMultiplier: whole.min(1).max(10),
      rpcHoldTimeout: span,
      grpcKeepaliveInterval: span,
      grpcKeepaliveTimeout: span,
      enableXdsLoadBalancing: flag,
    }),
    raft,
  ),
  protocol: noted(whole, raft),
  raftPrevoteDisabled: noted(flag, raft),
  raftProtocol: noted(whole, raft),
  raftSnapshotThreshold: noted(whole, raft),
  raftSnapshotInterval: noted(span, raft),
  raftTrailingLogs: noted(whole, raft),
  raftBoltdb: noted(anything, raft),
  raftLogstore: noted(
    block({
      backend: text,
      disableLogCache: flag,
      verification: block({ enabled: flag, interval: span }),
      boltdb: block({ noFreelistSync: flag }),
      wal: block({ segmentSizeMb: whole }),
    }),
    raft,
  ),
}

const webUi = {
  uiDir: noted(text, ui),
  uiConfig: block({
    dir: noted(text, ui),
    metricsProvider: noted(text, ui),
    metricsProviderFiles: noted(texts, ui),
    metricsProviderOptionsJson: noted(text, ui),
    metricsProxy: noted(block({ baseUrl: text, addHeaders: z.array(block({ name: text, value: text })), pathAllowlist: texts }), ui),
    dashboardUrlTemplates: noted(z.record(z.string(), z.string()), ui),
  }).optional(),
}

/** Internal settings, which Consul does not let operators set either. */
const fixed = {
  aeInterval: noted(span, timing),
  checkDeregisterIntervalMin: noted(span, timing),
  checkReapInterval: noted(span, timing),
  consul: noted(
    block({
      coordinate: block({ updateBatchSize: whole, updateMaxBatches: whole, updatePeriod: span }),
      raft: block({ electionTimeout: span, heartbeatTimeout: span, leaderLeaseTimeout: span }),
      server: block({ healthInterval: span }),
    }),
    timing,
  ),
  segmentLimit: noted(whole, timing),
  segmentNameLimit: noted(whole, timing),
  syncCoordinateIntervalMin: noted(span, timing),
  syncCoordinateRateTarget: noted(z.number(), timing),
  revision: noted(text, version),
  version: noted(text, version),
  versionPrerelease: noted(text, version),
  versionMetadata: noted(text, version),
  buildDate: noted(text, version),
}

const enterpriseKeys = {
  audit: noted(block({ enabled: flag, rpcEnabled: flag, sink: z.record(z.string(), z.unknown()) }), enterprise),
  licensePath: noted(text, enterprise),
  licensePollBaseTime: noted(span, enterprise),
  licensePollMaxTime: noted(span, enterprise),
  licenseUpdateBaseTime: noted(span, enterprise),
  licenseUpdateMaxTime: noted(span, enterprise),
  readReplica: noted(flag, enterprise, false),
  nonVotingServer: noted(flag, enterprise, false),
  reporting: noted(block({ license: block({ enabled: flag }), snapshotRetentionTime: span }), enterprise),
  segment: noted(text, enterprise, ''),
  segments: noted(z.array(block({ advertise: text, bind: text, name: text, port: whole, rpcListener: flag })), enterprise),
  snapshotAgent: noted(
    anything,
    'the snapshot agent is a program of Consul Enterprise that isthmus lacks; run "isthmus snapshot save" by a timer',
  ),
  cloud: noted(
    block({ resourceId: text, clientId: text, clientSecret: text, hostname: text, authUrl: text, scadaAddress: text }),
    "it connects to the cloud service of Consul's makers",
  ),
}

/** Keys without effect in blocks that also have supported keys. */
const besideServed = {
  ports: block({
    serfLan: noted(whole, gossip, -1),
    serfWan: noted(whole, gossip, -1),
    proxyMinPort: noted(whole, 'Consul has also removed managed proxies'),
    proxyMaxPort: noted(whole, 'Consul has also removed managed proxies'),
  }).optional(),
  dnsConfig: block({
    allowStale: noted(flag, 'answers come from memory and are never stale'),
    maxStale: noted(span, 'answers come from memory and are never stale'),
    useCache: noted(flag, 'answers come from memory', false),
    cacheMaxAge: noted(span, 'answers come from memory'),
    preferNamespace: noted(flag, enterprise, false),
  }).optional(),
  httpConfig: block({
    maxHeaderBytes: noted(whole, 'headers may have 64 KiB in all'),
    readTimeout: noted(span, timing),
    readHeaderTimeout: noted(span, timing),
    writeTimeout: noted(span, timing),
    idleTimeout: noted(span, timing),
  }).optional(),
  connect: block({
    enableMeshGatewayWanFederation: noted(flag, federation, false),
    testCaLeafRootChangeSpread: noted(span, timing),
  }).optional(),
  peering: block({ testAllowPeerRegistrations: noted(flag, timing, false) }).optional(),
  limits: block({
    requestLimits: block({
      mode: noted(text, 'requests are not limited by rate', 'disabled'),
      readRate: noted(z.number(), 'requests are not limited by rate', -1),
      writeRate: noted(z.number(), 'requests are not limited by rate', -1),
    }),
    rpcClientTimeout: noted(span, 'there is no RPC between servers'),
    rpcHandshakeTimeout: noted(span, 'there is no RPC between servers'),
    rpcMaxBurst: noted(whole, 'there is no RPC between servers'),
    rpcMaxConnsPerClient: noted(whole, 'there is no RPC between servers'),
    rpcRate: noted(z.number(), 'there is no RPC between servers', -1),
  }).optional(),
}

const scraped = 'metrics are sent only to statsd_address and dogstatsd_addr; Prometheus reads /v1/agent/metrics?format=prometheus'
const circonus =
  'ApiApp ApiToken ApiUrl BrokerId BrokerSelectTag CheckDisplayName CheckForceMetricActivation CheckId CheckInstanceId CheckSearchTag CheckTags SubmissionInterval SubmissionUrl'
const pushed = ['statsiteAddress', ...circonus.split(' ').map(name => `circonus${name}`)]

export const UnservedConfig = z.object({
  ...acl,
  ...joining,
  ...wan,
  ...gossiping,
  ...storing,
  ...unservedTls,
  ...webUi,
  ...fixed,
  ...enterpriseKeys,
  ...besideServed,
  cache: noted(block({ entryFetchMaxBurst: whole.min(1), entryFetchRate: z.number() }), 'answers come from memory'),
  telemetry: block({
    prometheusRetentionTime: span,
    retryFailedConnection: flag,
    disablePerTenancyUsageMetrics: noted(flag, enterprise),
    enableHostMetrics: noted(flag, 'the metrics are those of the agent', false),
    prefixFilter: noted(texts, 'all metrics are shown'),
    filterDefault: noted(flag, 'all metrics are shown', true),
    ...Object.fromEntries(pushed.map(key => [key, noted(text, scraped)])),
  }).optional(),
  disableAnonymousSignature: noted(flag, 'no usage data is sent', true),
  disableHostNodeId: noted(flag, 'node ids are random', true),
  disableHttpUnprintableCharFilter: noted(flag, 'paths with unprintable characters are refused', false),
  disableKvKeyValidation: noted(flag, 'keys are accepted as by Consul 1.16', true),
  disableRemoteExec: noted(flag, 'there is no remote execution', true),
  disableUpdateCheck: noted(flag, 'there is no update check', true),
  enableCentralServiceConfig: noted(flag, 'service-defaults and proxy-defaults always apply', true),
  enableDebug: noted(flag, 'there are no debug endpoints', false),
  experiments: noted(texts, 'there are no experiments to choose'),
  rpc: noted(block({ enableStreaming: flag }), 'there is no RPC between servers'),
  // This key does take effect. It is listed here so that a malformed value does not stop an agent with
  // data.
  unixSockets: block({ group: text, mode: z.string().regex(/^0*[0-7]{0,4}$/, 'must be octal, such as "0660"'), user: text }).optional(),
  useStreamingBackend: noted(flag, 'reads are always streamed from memory', true),
  xds: noted(block({ updateMaxPerSecond: z.number() }), 'proxies receive each change at once'),
})
export type UnservedConfig = z.infer<typeof UnservedConfig>
