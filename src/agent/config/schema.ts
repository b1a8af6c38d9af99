/**
 * The schema of an agent's configuration file: the supported keys with their bounds and defaults. Keys are camelCase in the program;
 * `AgentSettings` has them as in a file.
 */
import { isIP } from 'node:net'
import * as z from 'zod'
import { parseNetwork } from '../../lib/net/network.ts'
import { logLevel } from '../../lib/log.ts'
import { duration } from '../../lib/shape.ts'
import { CheckDefinition } from '../../mesh/catalog/check.ts'
import { FileService } from '../../mesh/catalog/service.ts'
import { EntryDocument } from '../../mesh/validation/entry-document.ts'
import { AclConfig } from './acl-settings.ts'
import { joinKeys } from './join-keys.ts'
import { ofServers } from './noted.ts'
import { storeKeys } from './store-settings.ts'
import { Telemetry } from './telemetry-keys.ts'
import { tlsKeys } from './tls-settings.ts'
import { uiKeys } from './ui-settings.ts'
import type { UnservedConfig } from './unserved.ts'

/** A negative number disables the listener. 0 means any free port. */
const port = z.number().int().max(65_535)
/** An IP address, validated after templates are expanded. */
const address = z.string().refine(text => isIP(text) !== 0, 'must be an IP address')
/** One address, or several separated by blanks. */
const addresses = z
  .string()
  .refine(text => splitAddresses(text).every(each => isIP(each) !== 0), 'must be an IP address, or several separated by spaces')
const httpAddresses = z
  .string()
  .refine(
    text => splitAddresses(text).every(each => isIP(each) !== 0 || each.startsWith('unix:///')),
    'must be an IP address or unix:///path',
  )
/** As in Consul, 0 selects the default. */
const period = (wire: string, defaultMs: number) =>
  duration(wire)
    .overwrite(ms => (ms > 0 ? ms : defaultMs))
    .default(defaultMs)
const stringMap = z.record(z.string(), z.string())
const network = z.string().refine(text => parseNetwork(text) !== undefined, 'must be a network such as 10.0.0.0/8')
/** Maximum size of a value in KV: it is written as base64 in one transaction of the store, which may have 1 MiB. */
export const maxStoredBytes = 700 * 1024

/** Splits a list of addresses at its blanks, but not at those in the path of a unix socket. */
export function splitAddresses(text: string): string[] {
  return text
    .trim()
    .split(/\s+(?=unix:\/\/|[0-9a-f]*[.:][0-9a-f.:]*(?:\s|$))/i)
    .filter(each => each !== '')
}

export const DnsConfig = z.object({
  nodeTtlMs: duration('node_ttl').default(0),
  serviceTtlMs: z.record(z.string(), duration('ttl')).default({}).meta({ wire: 'service_ttl' }),
  onlyPassing: z.boolean().default(false),
  enableTruncate: z.boolean().default(false),
  udpAnswerLimit: z.number().int().min(0).default(3),
  aRecordLimit: z.number().int().min(0).default(0),
  disableCompression: z.boolean().default(false),
  recursorTimeoutMs: period('recursor_timeout', 2000),
  recursorStrategy: z.enum(['sequential', 'random']).default('sequential'),
  enableAdditionalNodeMetaTxt: z.boolean().default(true),
  soa: z
    .object({
      refresh: z.number().int().default(3600),
      retry: z.number().int().default(600),
      expire: z.number().int().default(86_400),
      minTtl: z.number().int().default(0),
    })
    .prefault({}),
})
export type DnsConfig = z.infer<typeof DnsConfig>

/** A check in a configuration file, which may also name the agent's partition. */
const FileCheck = CheckDefinition.extend({ partition: z.string().optional() })

export const FileConfig = z.object({
  datacenter: z
    .string()
    .toLowerCase()
    .regex(/^[a-z0-9_-]{1,63}$/, 'must be letters, digits, - and _')
    .optional(),
  nodeName: z
    .string()
    .regex(/^[^\p{Cc}]{0,128}$/u, 'must be one line of up to 128 characters')
    .optional(),
  nodeId: z.string().optional(),
  nodeMeta: stringMap.default({}),
  dataDir: z.string().optional(),
  bindAddr: address.optional(),
  clientAddr: addresses.default('127.0.0.1'),
  advertiseAddr: address.optional(),
  advertiseAddrIpv4: address.optional(),
  advertiseAddrIpv6: address.optional(),
  advertiseAddrWan: address.optional(),
  advertiseAddrWanIpv4: address.optional(),
  advertiseAddrWanIpv6: address.optional(),
  /** Further addresses of this node, by name. */
  taggedAddresses: stringMap.default({}),
  /** Region and zone of this server. They are recorded on its node and sent to peers. */
  locality: z
    .object({ region: z.string().default(''), zone: z.string().default('') })
    .refine(({ region, zone }) => region !== '' || zone === '', 'zone cannot be set without region')
    .optional(),
  addresses: z
    .object({
      http: httpAddresses.optional(),
      https: httpAddresses.optional(),
      dns: addresses.optional(),
      grpc: addresses.optional(),
      grpcTls: addresses.optional(),
    })
    .prefault({}),
  ports: z
    .object({
      http: port.default(8500),
      https: port.default(-1),
      dns: port.default(8600),
      grpc: port.optional(),
      /** Default: 8503 on a server, closed on a client. */
      grpcTls: port.optional(),
      /** The node port, on which a server accepts client agents. Default: 8300. On a client, this is the port of its servers. */
      server: port.optional(),
      sidecarMinPort: port.default(21_000),
      sidecarMaxPort: port.default(21_255),
      exposeMinPort: port.default(21_500),
      exposeMaxPort: port.default(21_755),
    })
    .prefault({}),
  ...storeKeys,
  ...tlsKeys,
  ...uiKeys,
  domain: z.string().default('consul.'),
  altDomain: z.string().optional(),
  recursors: z.array(z.string()).default([]),
  dnsConfig: DnsConfig.prefault({}),
  /** If false, DNS on loopback needs a token like any other. On a server, that also applies to its client agents. */
  loopbackDns: z.boolean().default(true),
  peering: z
    .object({ enabled: ofServers(z.boolean().default(true), undefined, true), allowPlaintext: ofServers(z.boolean().default(false)) })
    .prefault({}),
  connect: z
    .object({
      enabled: z.boolean().default(true),
      caProvider: ofServers(z.string().default('consul')),
      caConfig: ofServers(z.record(z.string(), z.unknown()).default({})),
    })
    .prefault({}),
  acl: AclConfig.prefault({}),
  /**
   * The policy for calls within this cluster that match no intention. Default: `acl.defaultPolicy`. Calls from peers are denied in any
   * case.
   */
  defaultIntentionPolicy: ofServers(z.enum(['allow', 'deny']).optional()),
  service: FileService.optional(),
  services: z.array(FileService).default([]),
  check: FileCheck.optional(),
  checks: z.array(FileCheck).default([]),
  configEntries: z.object({ bootstrap: ofServers(z.array(EntryDocument).default([])) }).prefault({}),
  checkUpdateIntervalMs: duration('check_update_interval').default(300_000),
  httpConfig: z
    .object({
      /** Names that the Host header of a request may have, besides addresses and localhost. */
      allowedHosts: z.array(z.string()).default([]),
      responseHeaders: stringMap.default({}),
      blockEndpoints: z.array(z.string()).default([]),
      /** Networks whose clients may write by the API. Empty: all clients may. */
      allowWriteHttpFrom: z.array(network).default([]),
      /** Whether responses to `?cached` carry the headers of a cache hit. The data is the same either way. */
      useCache: z.boolean().default(true),
    })
    .prefault({}),
  limits: z
    .object({
      httpMaxConnsPerClient: z.number().int().min(0).max(1_000_000).default(200),
      httpsHandshakeTimeoutMs: duration('https_handshake_timeout').default(5000),
      kvMaxValueSize: ofServers(z.number().int().min(1).default(524_288).meta({ wire: 'kv_max_value_size' })),
      txnMaxReqLen: ofServers(z.number().int().min(1).default(524_288)),
      snapshotMaxUnpackedSize: ofServers(z.number().int().min(1).default(1_073_741_824)),
    })
    .prefault({}),
  /** If above 0, reads of catalog and health report the consistency `stale` by default. */
  discoveryMaxStaleMs: duration('discovery_max_stale').default(0),
  /** DNS and prepared queries return the WAN addresses of a peer's instances. */
  translateWanAddrs: z.boolean().default(false),
  logLevel: z
    .string()
    .refine(text => logLevel(text) !== undefined, 'must be one of trace, debug, info, warn, err')
    .default('info'),
  /** A file, or a directory (ending in `/`) for `isthmus.log`. Lines are also written to standard error. */
  logFile: z.string().optional(),
  logRotateBytes: z.number().int().min(0).default(0),
  logRotateDurationMs: period('log_rotate_duration', 86_400_000),
  /** Rotated files to keep: 0 for all, -1 for none. */
  logRotateMaxFiles: z.number().int().min(-1).default(0),
  logJson: z.boolean().optional(),
  enableSyslog: z.boolean().default(false),
  syslogFacility: z.string().default('LOCAL0'),
  pidFile: z.string().optional(),
  watches: z.array(z.record(z.string(), z.unknown())).default([]),
  /** Default and maximum wait of a blocking query. */
  defaultQueryTimeMs: period('default_query_time', 300_000),
  maxQueryTimeMs: period('max_query_time', 600_000),
  checkOutputMaxSize: z.number().int().min(1, 'must be positive; discard_check_output keeps none').default(4096),
  discardCheckOutput: z.boolean().default(false),
  sessionTtlMinMs: ofServers(duration('session_ttl_min').default(10_000)),
  /** Either key enables script checks in configuration files. Script checks that are registered over the API never run. */
  enableLocalScriptChecks: z.boolean().default(false),
  enableScriptChecks: z.boolean().default(false),
  /** Reloads the configuration when a file changes. */
  autoReloadConfig: z.boolean().default(false),
  /** Allows client addresses beyond loopback even if ACLs do not deny by default. */
  allowUnauthenticatedClients: z.boolean().default(false),
  /** HTTPS instead of HTTP, ACLs that deny by default, and a management token for the user who runs the agent. Default: the choice in the store. */
  secure: z.boolean().optional(),
  telemetry: Telemetry.prefault({}),
  /** The directory for seven daily backups. */
  backupDir: ofServers(z.string().min(1).optional(), 'only a server has the data'),
  /** Files that hold the secret URLs of the webhooks for problems and for the heartbeat. */
  notifyUrlFile: z.string().min(1).optional(),
  heartbeatUrlFile: z.string().min(1).optional(),
  ...joinKeys,
})
export type FileConfig = z.infer<typeof FileConfig>

/** The key as in a file: `client_addr` for `clientAddr`. Durations lose the `Ms` of their name. */
type FileKey<Key extends string> = Key extends `${infer Name}Ms` ? SnakeCase<Name> : SnakeCase<Key>
type SnakeCase<Text extends string> = Text extends `${infer First}${infer Rest}`
  ? `${First extends Lowercase<First> ? First : `_${Lowercase<First>}`}${SnakeCase<Rest>}`
  : Text

/** Converts a type of the schema to the key spelling of a file. Keys of maps are unchanged. */
type InFile<Value> = Value extends readonly (infer Element)[]
  ? InFile<Element>[]
  : Value extends object
    ? string extends keyof Value
      ? { [Key in keyof Value]: InFile<Value[Key]> }
      : { [Key in keyof Value as FileKey<Key & string>]: Key extends `${string}Ms` ? DurationsIn<Value[Key]> : InFile<Value[Key]> }
    : Value

/** Durations are strings such as `10s`. */
type DurationsIn<Value> = Value extends number ? string : Value extends object ? { [Key in keyof Value]: DurationsIn<Value[Key]> } : Value

/** An agent's configuration with keys spelled as in a file: Consul's snake_case names. */
export type AgentSettings = InFile<z.input<typeof FileConfig>> & InFile<z.input<typeof UnservedConfig>>
