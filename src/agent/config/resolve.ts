/**
 * Derives the agent's effective configuration from the parsed settings: host-dependent defaults, listener addresses, and rules across keys.
 */
import type { Unenforced } from '../../mesh/config/entry-problems.ts'
import { isLoopbackHost } from '../../lib/net/address.ts'
import { hostname } from 'node:os'
import { MeshError } from '../../lib/errors.ts'
import type { AclSettings } from '../../mesh/acl/settings.ts'
import { checkMeta, isAnyAddress } from '../../mesh/catalog/registration.ts'
import { defaultNodePort } from '../../wire/cluster/node-link.ts'
import { aclSettings } from './acl-settings.ts'
import { checkDefinitions } from './definitions.ts'
import { exampleKeyProblem } from './example-key.ts'
import { advertisedAddress, type HostAddress } from '../../lib/net/host-network.ts'
import { defaultReconnectTimeoutMs, joinKeys, type JoinKey } from './join-keys.ts'
import { isClient, joinSettings, namedServers, refusePartitionOfServer, type JoinSettings, type ServerAddress } from './join-settings.ts'
import { hasOwnData } from './own-data.ts'
import { maxStoredBytes, splitAddresses, type FileConfig } from './schema.ts'
import { statedSecurity } from './security-choice.ts'
import { etcdSettings, type EtcdSettings } from './store-settings.ts'
import { settleTls, tlsKeys, type TlsKey, type TlsSettings } from './tls-settings.ts'
import { telemetryWarnings } from './telemetry-keys.ts'
import type { UnservedConfig } from './unserved.ts'

type TcpAddress = { host: string; port: number }
export type HttpAddress = TcpAddress | { socketPath: string; access?: UnservedConfig['unixSockets'] }

/** The effective configuration of an agent. */
export interface AgentConfig extends Omit<
  FileConfig,
  | 'acl'
  | 'service'
  | 'check'
  | 'nodeName'
  | 'bindAddr'
  | 'advertiseAddr'
  | 'advertiseAddrWan'
  | 'addresses'
  | 'ports'
  | 'store'
  | TlsKey
  | JoinKey
> {
  /** How a client agent joins its cluster. Undefined on a server. */
  join: JoinSettings | undefined
  /** Where a server listens for client agents. `isExplicit` is true if the configuration sets the port. */
  nodePort: { host: string; port: number; isExplicit: boolean; encryptKey?: Buffer } | undefined
  /** The store that this server shares with other servers. Undefined if it has a local store, or if the agent is a client. */
  etcd: EtcdSettings | undefined
  /** The servers that a server's own `retry_join` and `start_join` name. */
  namedServers: readonly ServerAddress[]
  /** The key of `encrypt`, on a server. */
  encryptKey: Buffer | undefined
  /** The signals on which a client agent removes its node from the catalog before it exits. */
  leavesOn: { SIGTERM: boolean; SIGINT: boolean }
  /** How long after a node has failed a server removes it. */
  reconnectTimeoutMs: number
  datacenter: string
  nodeName: string
  /** Undefined with --dev, where the store is in a temporary directory that is removed when the agent stops. */
  dataDir: string | undefined
  advertiseAddr: string
  advertiseAddrWan: string
  /** The `bind_addr` for which `advertiseAddr` was chosen automatically. Absent unless the agent chose it among the host's addresses. */
  advertisesFor?: string
  acl: AclSettings
  /**
   * The configuration key and address that expose an API beyond loopback, for use in messages. Set only if that exposure requires ACLs that
   * deny by default.
   */
  needsAcls: string | undefined
  /** The address of each listener; undefined if it is disabled. */
  listeners: {
    http: HttpAddress | undefined
    https: HttpAddress | undefined
    dns: TcpAddress | undefined
    grpc: TcpAddress | undefined
    grpcTls: TcpAddress | undefined
  }
  /** Additional addresses of each listener, if its setting lists several. */
  moreListeners: { http: HttpAddress[]; https: HttpAddress[]; dns: TcpAddress[]; grpc: TcpAddress[]; grpcTls: TcpAddress[] }
  tls: TlsSettings
  sidecarPorts: { min: number; max: number }
  exposePorts: { min: number; max: number }
  dev: boolean
  /** True if the operator wrote an `acl` block, or one of its deprecated keys. */
  hasAclBlock: boolean
  /** Returns this configuration with `secure = true`. A server learns only from its store whether that applies. */
  asSecure: () => AgentConfig
  /** The keys that restrict access in Consul, and have no effect here. */
  unenforcedKeys: Unenforced[]
  /** Warnings for the operator, about settings without effect and choices that the agent made. */
  warnings: string[]
}

export type ResolvedConfig = Omit<AgentConfig, 'asSecure' | 'hasAclBlock' | 'unenforcedKeys'>

export function resolveConfig(
  given: FileConfig,
  unserved: UnservedConfig,
  dev: boolean,
  host: () => readonly HostAddress[],
): ResolvedConfig {
  refuseMissing(unserved)
  const ignored: string[] = []
  const file = withoutWildcards(given, ignored)
  const checks = file.checks.map(each => ({ ...each, name: each.name || each.id }))
  const warnings = [...ignored, ...checkDefinitions({ ...file, checks }), ...telemetryWarnings(file.telemetry)]
  const join = isClient(file, unserved, dev) ? joinSettings(file, unserved, warnings) : undefined
  if (!join) refusePartitionOfServer(file)
  if (file.startJoin.length > 0) warnings.push('start_join is a deprecated alias of retry_join; rename it')
  const meta = checkMeta(file.nodeMeta)
  if (meta !== undefined) throw new MeshError('invalid', `node_meta: ${meta}`)
  if (!/^[\w.-]*$/.test(file.nodeName ?? '')) {
    warnings.push(`node_name ${JSON.stringify(file.nodeName)} cannot be looked up by DNS: names there have letters, digits and dashes`)
  }
  if (file.enableScriptChecks) {
    warnings.push(
      'enable_script_checks: while ACLs are enforced and deny by default, tokens that may register services can run programs as the user of this agent; for checks in files alone set enable_local_script_checks',
    )
  }
  if (file.clientAddr === '') warnings.push('client_addr names no address of this host: HTTP and DNS are closed')
  const bind = file.bindAddr ?? (dev ? '127.0.0.1' : '0.0.0.0')
  const found = file.advertiseAddr === undefined && isAnyAddress(bind) ? advertisedAddress(host(), bind) : undefined
  if (found?.warning !== undefined) warnings.push(found.warning)
  const advertise = file.advertiseAddr ?? found?.address ?? bind
  const { service: _service, check: _check, bindAddr: _bind, addresses, ports, limits, store, ...rest } = file
  const datacenter = file.datacenter ?? 'dc1'
  const etcd = join ? undefined : etcdSettings(store.etcd, datacenter, warnings)
  const encryptKey = file.encrypt && !join ? Buffer.from(file.encrypt, 'base64') : undefined
  const keyProblem = exampleKeyProblem(encryptKey)
  if (keyProblem !== undefined) warnings.push(keyProblem)
  const hosts = {
    http: splitAddresses(addresses.http ?? file.clientAddr),
    https: splitAddresses(addresses.https ?? file.clientAddr),
    dns: splitAddresses(addresses.dns ?? file.clientAddr),
    grpc: splitAddresses(addresses.grpc ?? file.clientAddr),
    // Peers must reach this port of a server. It uses TLS and requires a secret, so its address follows bind_addr, not client_addr.
    grpcTls: splitAddresses(addresses.grpcTls ?? (join ? file.clientAddr : bind)),
  }
  const grpcPort = ports.grpc ?? (dev && !join ? 8502 : -1)
  const grpcTlsPort = ports.grpcTls ?? (join ? -1 : 8503)
  const tls = settleTls(file, { https: ports.https >= 0, nodes: join === undefined }, warnings)
  const acl = aclSettings(file.acl)
  const open = {
    http: ports.http >= 0 && hosts.http,
    https: ports.https >= 0 && !tls.https.verifyIncoming && hosts.https,
    grpc: grpcPort >= 0 && hosts.grpc,
    grpcTls: join !== undefined && grpcTlsPort >= 0 && hosts.grpcTls,
  }
  const beyondLoopback = file.allowUnauthenticatedClients ? undefined : openAddress(open, addresses)
  // Only a new cluster is checked here. An existing cluster has its ACL mode in the store, and AccessControl checks that mode before any
  // listener starts. A client agent gets the mode from its servers.
  const startsCluster = !join && !etcd && !hasOwnData(file.dataDir)
  const enforces = acl.enabled ?? (!dev && statedSecurity(file) === undefined)
  const denies = enforces && (acl.defaultPolicy ?? (dev ? 'allow' : 'deny')) === 'deny'
  if (beyondLoopback !== undefined && startsCluster && !denies) throw refuseOpen(beyondLoopback)
  const tcpAddress = (each: string | undefined, port: number) => (port < 0 || each === undefined ? undefined : { host: each, port })
  const httpAddress = (port: number) => (each: string | undefined) =>
    each?.startsWith('unix://')
      ? { socketPath: each.slice('unix://'.length), ...(unserved.unixSockets && { access: unserved.unixSockets }) }
      : tcpAddress(each, port)
  const [http, ...moreHttp] = hosts.http.map(httpAddress(ports.http))
  const [https, ...moreHttps] = ports.https >= 0 ? hosts.https.map(httpAddress(ports.https)) : []
  const [dns, ...moreDns] = hosts.dns.map(each => tcpAddress(each, ports.dns))
  const [grpc, ...moreGrpc] = hosts.grpc.map(each => tcpAddress(each, grpcPort))
  const [grpcTls, ...moreGrpcTls] = hosts.grpcTls.map(each => tcpAddress(each, grpcTlsPort))
  const isThere = <Address>(each: Address | undefined): each is Address => each !== undefined
  return {
    ...without(rest, { ...tlsKeys, ...joinKeys }),
    join,
    nodePort: join === undefined ? nodePortOf(bind, ports.server, encryptKey) : undefined,
    leavesOn: { SIGTERM: file.leaveOnTerminate ?? join !== undefined, SIGINT: !(file.skipLeaveOnInterrupt ?? join === undefined) },
    // As in Consul, 0 stands for the default.
    reconnectTimeoutMs: file.reconnectTimeoutMs > 0 ? file.reconnectTimeoutMs : defaultReconnectTimeoutMs,
    datacenter,
    etcd,
    namedServers: join ? [] : namedServers(file, unserved),
    encryptKey,
    tls,
    acl,
    needsAcls: beyondLoopback,
    checks,
    limits: withinStore(limits, warnings),
    dev,
    nodeName: file.nodeName || hostname(),
    dataDir: file.dataDir,
    advertiseAddr: advertise,
    ...(found && { advertisesFor: bind }),
    advertiseAddrWan: file.advertiseAddrWan ?? advertise,
    listeners: { http, https, dns, grpc, grpcTls },
    moreListeners: {
      http: moreHttp.filter(isThere),
      https: moreHttps.filter(isThere),
      dns: moreDns.filter(isThere),
      grpc: moreGrpc.filter(isThere),
      grpcTls: moreGrpcTls.filter(isThere),
    },
    sidecarPorts: { min: ports.sidecarMinPort, max: ports.sidecarMaxPort },
    exposePorts: { min: ports.exposeMinPort, max: ports.exposeMaxPort },
    warnings,
  }
}

const advertised = {
  advertiseAddr: 'advertise_addr',
  advertiseAddrIpv4: 'advertise_addr_ipv4',
  advertiseAddrIpv6: 'advertise_addr_ipv6',
  advertiseAddrWan: 'advertise_addr_wan',
  advertiseAddrWanIpv4: 'advertise_addr_wan_ipv4',
  advertiseAddrWanIpv6: 'advertise_addr_wan_ipv6',
} as const

/**
 * Drops advertise addresses that are wildcards, so that their defaults apply. This is only a warning, so that they
 * stop no agent.
 */
function withoutWildcards(file: FileConfig, warnings: string[]): FileConfig {
  const out = { ...file }
  for (const [name, key] of Object.entries(advertised) as [keyof typeof advertised, string][]) {
    const address = file[name]
    if (address === undefined || !isAnyAddress(address)) continue
    delete out[name]
    warnings.push(
      `${key} ${address} means every address of a host, so others cannot dial it; it is ignored. Write one address, or leave the key out`,
    )
  }
  return out
}

/** Throws if a setting needs a feature that is not supported, and the agent would be insecure or useless without it. */
function refuseMissing({ segment, segments }: UnservedConfig): void {
  if (segment || segments?.some(each => each.name))
    throw new MeshError(
      'unsupported',
      'segments: network segments are a feature of Consul Enterprise that isthmus lacks; leave the key out',
    )
}

function without<T extends object, Key extends string>(settings: T, keys: Record<Key, unknown>): Omit<T, Key> {
  return Object.fromEntries(Object.entries(settings).filter(([key]) => !(key in keys))) as Omit<T, Key>
}

function nodePortOf(host: string, port: number | undefined, encryptKey: Buffer | undefined): AgentConfig['nodePort'] {
  if (port !== undefined && port < 0) return undefined
  return { host, port: port ?? defaultNodePort, isExplicit: port !== undefined, ...(encryptKey && { encryptKey }) }
}

/** Returns the configuration key and value of the first non-loopback address that accepts any client. */
function openAddress(
  open: Record<'http' | 'https' | 'grpc' | 'grpcTls', readonly string[] | false>,
  addresses: FileConfig['addresses'],
): string | undefined {
  for (const name of ['http', 'https', 'grpc', 'grpcTls'] as const) {
    const host = (open[name] || []).find(each => !each.startsWith('unix://') && !isLoopbackHost(each))
    if (host !== undefined) return `${addresses[name] === undefined ? 'client_addr' : `addresses.${name.replace('Tls', '_tls')}`} ${host}`
  }
  return undefined
}

function refuseOpen(address: string): MeshError {
  return new MeshError(
    'invalid',
    `${address} is not a loopback address, and without ACLs anyone who reaches it could control this cluster; set acl { enabled = true default_policy = "deny" }, or allow_unauthenticated_clients (--allow-unauthenticated-clients) if the network itself keeps others out`,
  )
}

/** Lowers the limits on values to what the store accepts. For connections, 0 means no limit. */
function withinStore(limits: FileConfig['limits'], warnings: string[]): FileConfig['limits'] {
  const out = { ...limits, httpMaxConnsPerClient: limits.httpMaxConnsPerClient || 1_000_000 }
  for (const [name, key] of [
    ['kvMaxValueSize', 'kv_max_value_size'],
    ['txnMaxReqLen', 'txn_max_req_len'],
  ] as const) {
    if (limits[name] <= maxStoredBytes) continue
    warnings.push(`limits.${key} is ${limits[name]}, but the store accepts at most ${maxStoredBytes} bytes; using ${maxStoredBytes}`)
    out[name] = maxStoredBytes
  }
  return out
}
