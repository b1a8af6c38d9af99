/**
 * The key layout of the store, defined only here. Values are UTF-8 JSON of the types in mesh/, without their indexes (the revisions of the
 * entry). Path parts are percent-encoded, so that a name cannot forge a key. In the comments below, `->` introduces the value stored under
 * a key, and "table" means one of the agent's in-memory indexes.
 * These are the keys of the admin partition `default`. Other partitions have the same ones under a prefix (store/partition-store.ts).
 */
import { hash } from 'node:crypto'
import { nameKey } from '../../../mesh/names/service-name.ts'
import { everyPartition, keyInPartition } from '../store/partition-store.ts'

/** A lone surrogate, which cannot be encoded, becomes the replacement character instead of an exception. */
const part = (text: string): string => encodeURIComponent(text.replace(/\p{Surrogate}/gu, '\ufffd'))

/** Stands for this cluster in a key that otherwise names a peer. No peer can have this name. */
export const thisCluster = '(local)'

export const keys = {
  /** -> Node. */
  node: (node: string) => `node/${part(nameKey(node))}`,
  /** -> NodeService. */
  service: (node: string, serviceId: string) => `service/${part(nameKey(node))}/${part(serviceId)}`,
  /** -> HealthCheck. */
  check: (node: string, checkId: string) => `check/${part(nameKey(node))}/${part(checkId)}`,
  /** -> ConfigEntry; intentions are here too. */
  configEntry: (kind: string, name: string) => `config/${kind}/${part(nameKey(name))}`,
  /** -> KvRecord. The user's key, unchanged. */
  kv: (key: string) => `kv/${key}`,
  /** -> {}, with a lease: the KV key is in its lock delay. The KV key is hashed, because it may already have the maximum key length. */
  lockDelay: (key: string) => `lock-delay/${hash('sha256', key, 'base64url')}`,
  /** -> Session. */
  session: (id: string) => `session/${part(id)}`,
  /** -> SessionLocks. Exists from the first lock of a session until its last key is released. */
  sessionLocks: (id: string) => `session-locks/${part(id)}`,
  /** -> PreparedQuery. */
  query: (id: string) => `query/${part(id)}`,
  /** -> { id }: reserves a name for one prepared query. Templates and other queries have separate names. */
  queryName: (name: string, template: boolean) => `query-name/${template ? 'template' : 'plain'}/${part(nameKey(name))}`,
  /** The keys of a prepared query. One without a name has a single key. */
  ofQuery: (query: { id: string; name: string; template: { type: string } }): string[] => [
    keys.query(query.id),
    ...(query.name === '' ? [] : [keys.queryName(query.name, query.template.type !== '')]),
  ],
  /** -> Peering (stored state only; never ACTIVE or FAILING). */
  peering: (name: string) => `peering/${name}`,
  /** -> the peering's secrets, see agent/mesh/peering. Never read by an API. */
  peeringSecrets: (peeringId: string) => `peering-secret/${part(peeringId)}`,
  /** -> the former and the refused keys of a peer (peering/peer-keys.ts). No table reads it, and a restore keeps it. */
  peerKeys: (peer: string) => `peer-keys/${peer}`,
  /** -> the cluster that last had a peer's name (peering/name-owners.ts). No table reads it. It is restored with the shares. */
  formerPeer: (peer: string) => `former-peer/${peer}`,
  /** -> Departure: what was revoked for a holder of a peer's or a partition's name. No table reads it, and a restore keeps it. */
  departure: (origin: string, holder: string) => `departure/${part(origin)}/${part(holder)}`,
  departures: () => 'departure/',
  /** -> TrustBundle. */
  trustBundle: (peer: string) => `trust-bundle/${peer}`,
  /**
   * -> ImportedService: points to the current version (generation) of the service's instances. Written last, so that readers switch
   * atomically.
   */
  imported: (peer: string, service: string) => `imported/${peer}/${part(nameKey(service))}`,
  /** -> CheckServiceNode[], a part of one generation of an imported service. */
  importedChunk: (peer: string, service: string, generation: string, chunk: string) =>
    `imported-data/${peer}/${part(nameKey(service))}/${generation}/${chunk}`,
  /** Prefix of all generations of one imported service. */
  importedChunks: (peer: string, service: string) => `imported-data/${peer}/${part(nameKey(service))}/`,
  importedGeneration: (peer: string, service: string, generation: string) =>
    `imported-data/${peer}/${part(nameKey(service))}/${generation}/`,
  /** Prefixes of everything imported from one peer. */
  importedPrefixes: (peer: string) => [`imported/${peer}/`, `imported-data/${peer}/`, `virtual-ip/${peer}/`],
  /** -> VirtualIp. `peer` is empty for local services. */
  virtualIp: (peer: string, service: string) => `virtual-ip/${peer}/${part(nameKey(service))}`,
  /** -> { peer, service }: reserves an address for one service. */
  virtualAddress: (address: string) => `virtual-address/${address}`,
  /** -> ClusterIp, of a Kubernetes Service. */
  clusterIp: (namespace: string, name: string) => `cluster-ip/${part(namespace)}/${part(name)}`,
  /** -> ServiceRoute, for one port of a Kubernetes Service. */
  serviceRoute: (namespace: string, name: string, port: number) => `service-route/${part(namespace)}/${part(name)}/${port}`,
  /** -> PodRecord, with its address. */
  pod: (address: string) => `pod/${part(address)}`,
  /** -> PodRanges. */
  podRanges: () => 'pod-ranges/all',
  /** -> ExternalName. */
  externalName: (namespace: string, name: string) => `external-name/${part(namespace)}/${part(name)}`,
  /** -> Suspension: stops Kubernetes resources from exporting services to a peer. */
  suspension: (peer: string) => `suspension/${part(peer)}`,
  /** -> Drain. `peer` is empty for this cluster. */
  drain: (peer: string) => `drain/${part(peer || thisCluster)}`,
  /** -> { node, proxyId }, with a lease: the proxy is stopping, but still accepts calls. `service` is the proxy's own name. */
  stop: (service: string, node: string, proxyId: string) => `stop/${part(nameKey(service))}/${part(nameKey(node))}/${part(proxyId)}`,
  /** -> PendingChange, with its node. */
  pendingChange: (node: string, service: string) => `pending/${part(nameKey(node))}/${part(nameKey(service))}`,
  /** -> AppliedEntry. No table reads it. */
  appliedFile: (node: string) => `applied/${part(nameKey(node))}`,
  /** -> History. A restore merges it with that of the backup. */
  history: (id: string) => `history/${part(id)}`,
  /** -> { owner }: where an imported port has led (port-owners.ts). No table reads it, and a restore keeps it. */
  portOwner: (port: number | '') => `port-owner/${port}`,
  /** -> OpenRestriction. No table reads it, and a restore leaves it alone. */
  openRestriction: (node: string, isMasked = false) => `open-restriction/${part(nameKey(node))}${isMasked ? '/masked' : ''}`,
  /** -> Posted: a problem whose beginning was posted (agent/operations/notify). No table reads it, and a restore leaves it alone. */
  notified: (id: string) => `notified/${id}`,
  /** -> Pending: a problem that is to be posted if it lasts. It is handled like `notified`. */
  notifyPending: (id: string) => `notify-pending/${id}`,
  /** -> SharePeriod. */
  sharePeriod: (peer: string, service: string, caller: string) =>
    `share-period/${[peer, service, caller].map(each => part(nameKey(each))).join('/')}`,
  /** -> Partition. The default partition has no such record. */
  partition: (name: string) => `partitions/${part(name)}`,
  /** -> a record that has outlived the partition with this identity (departures.ts). No table reads it, and a restore keeps it. */
  ofRemovedPartition: (identity: string, key: string) => `removed-partition/${part(identity)}/${key}`,
  removedPartitions: () => 'removed-partition/',
  /** -> CaConfiguration. */
  caConfiguration: () => 'ca/configuration',
  /** -> CaRoot (public part). */
  caRoot: (id: string) => `ca/root/${part(id)}`,
  /** -> the last serial number that the CA has issued, and for each root the time until which it is needed. */
  caIssuance: () => 'ca/ledger',
  /** -> CertificateRevocation. */
  revoked: (position: number | '') => `revoked/${position}`,
  /** -> the CA's private key. Never read by an API. */
  caKey: (id: string) => `ca-key/${part(id)}`,
  /** -> the credentials for Vault that were set through the API. Never read by an API. */
  caCredentials: () => 'ca-key/credentials',
  /** -> ServiceDefinition (and below, CheckDefinition) registered at this agent, with its state. */
  localService: (node: string, serviceId: string) => `local/${part(node)}/service/${part(serviceId)}`,
  localCheck: (node: string, checkId: string) => `local/${part(node)}/check/${part(checkId)}`,
  /** -> LocalNode: the node of this data directory's agent. */
  localNode: () => 'local/node',
  /** -> how often this agent has started, if it is not a server. */
  localEpoch: () => 'local/epoch',
  /** -> { service, token }: the token with which an agent that is not a server registered a service. */
  localToken: (node: string, serviceId: string) => `local-token/${part(node)}/${part(serviceId)}`,
  /** Like `localToken`, for the proxies of a server's own node. */
  localProxyToken: (serviceId: string) => `local/@token/${part(serviceId)}`,
  /** -> { services, checks }: ids of the services and checks that came from configuration files. */
  localConfigured: () => 'local/configured',
  /** -> { server }, with a lease: the server that leads the cluster. */
  leader: () => 'upkeep/server',
  /** -> ServerRecord, with a lease: a running server, by its node id. Exists only if several servers share the store. */
  server: (id: string) => `server/${part(id)}`,
  /** -> { heard, left }, with a lease: a server's latest report on the liveness of agentless proxies (agentless/proxy-sightings.ts). */
  proxySightings: (server: string) => `proxy-sightings/${part(server)}`,
  /** -> how fresh the data of all peers is: see peering/shared-freshness.ts. Only if several servers share the store. */
  importedFreshness: () => 'imported-freshness',
  /** -> AutopilotSettings. */
  autopilot: () => 'autopilot',
  /**
   * -> the id of the cluster key, and the sealed key for new servers. After a key change, the record with the suffix `-handover` passes the
   * key to the other servers. Exists only if several servers share the store.
   */
  clusterKey: () => 'cluster/key',
  /** -> the format of the data. Only if several servers share the store. */
  dataFormat: () => 'cluster/format',
  /** -> { choice: SecurityChoice }: how the cluster was protected when its store was empty. No archive has it, and no restore changes it. */
  security: () => 'cluster/security',
  /** -> {}: the cluster was created with loopback DNS. Archives have it, so that a restored cluster keeps the default that it had. */
  loopbackDns: () => 'dns/loopback',
  /** -> Member: a node whose agent joined this cluster, by the id in its certificate. */
  member: (id: string) => `member/${part(id)}`,
  /** -> { untilMs }: a removed node, stored for as long as one of its certificates may be valid. */
  removedNode: (id: string) => `removed-node/${part(id)}`,
  /** -> LostNode: an agentless proxy that may still run, although its node was removed. No table reads it. */
  lostNode: (node: string) => `lost-node/${part(nameKey(node))}`,
  /** -> Holder. */
  holder: (service: string, id: string) => `holder/${part(nameKey(service))}/${id}`,
  /** -> the free port that a proxy has taken for its metrics (metrics-ports.ts). No table reads it. */
  metricsPort: (node: string, proxyId: string) => `metrics-port/${part(nameKey(node))}/${part(proxyId)}`,
  metricsPorts: () => 'metrics-port/',
  /** -> ObservedService: the callers that the sidecars of a service have seen. No table reads it. */
  observed: (service: string) => `observed/${part(nameKey(service))}`,
  /** -> number: increases when a server takes over the cluster from a backup (generation.ts). */
  generation: () => 'cluster/generation',
  /** -> how far the store knows the history of an earlier generation (backup/lineage.ts). No table reads it. */
  ancestor: (generation: number | '') => `cluster/ancestor/${generation}`,
  /** -> { startedMs, backupIndex, order, copy }: a restore has begun and not ended. No table reads it, and no archive has it. */
  restore: () => 'cluster/restore',
  /** -> Rollback, by the node name of the server that found it. No table reads it, and no archive has it. */
  rollback: (server: string) => `cluster/rollback/${part(server)}`,
  /** -> status of restores and backups, in this key and the next two (backup-status.ts). No table reads them, and no archive has them. */
  partialRestore: () => 'cluster/partial-restore',
  partialBackup: () => 'cluster/partial-backup',
  latestBackup: () => 'cluster/latest-backup',
  /** -> JoinToken, with a digest of its secret. */
  joinToken: (id: string) => `join-token/${part(id)}`,
  /** -> AclToken, including its secret. Only agent/identity/acl reads keys under `acl/`. */
  aclToken: (accessorId: string) => `acl/token/${part(accessorId.toLowerCase())}`,
  /** -> { accessorId }: reserves a secret for one token. */
  aclSecret: (digest: string) => `acl/secret/${part(digest)}`,
  aclPolicy: (id: string) => `acl/policy/${part(id.toLowerCase())}`,
  aclRole: (id: string) => `acl/role/${part(id.toLowerCase())}`,
  /** -> { id }: reserves a name for one policy or role. */
  aclName: (kind: 'policy' | 'role', name: string) => `acl/name/${kind}/${part(nameKey(name))}`,
  aclAuthMethod: (name: string) => `acl/auth-method/${part(nameKey(name))}`,
  aclBindingRule: (id: string) => `acl/binding-rule/${part(id.toLowerCase())}`,
  /** -> { accessorId } of the first management token. Its existence prevents a second bootstrap. */
  aclBootstrap: () => 'acl/bootstrap/done',
  /** -> { mode: AclMode }. A restore keeps the current mode: an archive must not switch access control lists off. */
  aclMode: () => 'acl/mode/cluster',
  /** -> AuditRecord, by `GROUP/ID`. No table reads these records, and a restore does not remove them. */
  audit: (path: string) => `audit/${path}`,
  /** Prefix of the keys above that belong to one agent. A backup contains them for the restored agent. */
  localAll: () => 'local/',
  /** The service or check that a local key belongs to. */
  localRecordOf(key: string): { kind: 'service' | 'check'; id: string } | undefined {
    const [top, , kind, id, ...more] = key.split('/')
    const isRecord = top === 'local' && (kind === 'service' || kind === 'check') && id !== undefined && more.length === 0
    return isRecord ? { kind, id: decodeURIComponent(id) } : undefined
  },
} as const

/** Secrets in the store, by key prefix: either the whole record, or the fields at these paths. A check's request may carry credentials. */
const secrets: readonly (readonly [prefix: string, secrets: 'all' | readonly string[]])[] = [
  ['ca-key/', 'all'],
  ['peering-secret/', 'all'],
  ['acl/token/', 'all'],
  ['acl/auth-method/', ['config']],
  ['query/', ['token']],
  ['config/inline-certificate/', ['privateKey']],
  ['check/', ['definition.header', 'definition.body']],
  ['local-token/', 'all'],
  ['local/@token/', 'all'],
  ['local/', ['definition.header', 'definition.body', 'definition.token']],
]

/** Only keys with these prefixes can have secrets. No prefix starts with another. */
export const secretPrefixes: readonly string[] = [...new Set(secrets.map(([prefix]) => prefix.replace(/\/.*/, '/'))), everyPartition]

/** The secrets in the record of a key, which are stored sealed; undefined for none. */
export function secretsOf(key: string): 'all' | readonly string[] | undefined {
  const own = keyInPartition(key)
  return secrets.find(([prefix]) => own.startsWith(prefix))?.[1]
}
