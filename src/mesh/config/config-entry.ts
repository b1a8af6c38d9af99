/**
 * Config entries: settings for a whole admin partition. This file has the schema of each kind and parses entries; rules between fields are in
 * config-entry-check.ts.
 */
import { VirtualPort } from './virtual-ports.ts'
import { noNamespaces } from '../names/partition-name.ts'
import * as z from 'zod'
import { multiError, type ErrorCode } from '../../lib/errors.ts'
import { decode, duration, type DecodeIssue } from '../../lib/shape.ts'
import { count, indexes, opaque } from './entry-members.ts'
import { ApiGateway, FileSystemCertificate, HttpRoute, IngressGateway, InlineCertificate, TcpRoute } from './gateway-entry.ts'
import { ImportedServices } from './imported-services.ts'
import { ServiceIntentions } from './intention-entry.ts'
import { JwtProvider } from './jwt-provider.ts'
import { PeerLimit, RateLimits } from './quotas.ts'
import { FailoverPolicy, PrioritizeByLocality, ServiceResolver, ServiceRouter, ServiceSplitter } from './routing-entry.ts'
import { SamenessGroup } from './sameness-group.ts'
import { TerminatingGateway } from './terminating-entry.ts'
import { AccessLogs, Expose, MeshGatewayMode, TransparentProxy } from './proxy-settings.ts'
import { isPartitionKey } from './entry-partition.ts'
import { asksNothing, newerFeatureProblem } from './newer-features.ts'
import { RequestNormalization } from './entry-members.ts'

export const UpstreamLimits = z.object({
  maxConnections: count,
  maxPendingRequests: count,
  maxConcurrentRequests: count,
})
export const PassiveHealthCheck = z.object({
  intervalMs: duration('Interval', 'nanoseconds').optional(),
  maxFailures: z.number().int().optional(),
  enforcingConsecutive5xx: count,
  maxEjectionPercent: count,
  baseEjectionTimeMs: duration('BaseEjectionTime', 'nanoseconds').optional().meta({ keepsZero: true }),
})
export type PassiveHealthCheck = z.infer<typeof PassiveHealthCheck>
const upstreamConfig = z.object({
  name: z.string().optional(),
  peer: z.string().default(''),
  partition: z.string().optional(),
  protocol: z.string().optional(),
  connectTimeoutMs: z.number().int().optional(),
  envoyListenerJson: z.string().optional(),
  envoyClusterJson: z.string().optional(),
  limits: UpstreamLimits.optional(),
  passiveHealthCheck: PassiveHealthCheck.optional(),
  meshGateway: MeshGatewayMode.default({}),
  balanceOutboundConnections: z.string().optional(),
})
const envoyExtension = z.object({
  name: z.string().default(''),
  required: z.boolean().default(false),
  arguments: opaque.nullable().default(null),
  consulVersion: z.string().default(''),
  envoyVersion: z.string().default(''),
})

export const ServiceDefaults = z.object({
  kind: z.literal('service-defaults'),
  name: z.string().default(''),
  protocol: z.string().optional(),
  mode: z.string().optional(),
  transparentProxy: TransparentProxy.default({}),
  mutualTlsMode: z.string().optional(),
  meshGateway: MeshGatewayMode.default({}),
  expose: Expose.default({}),
  externalSni: z.string().optional(),
  upstreamConfig: z.object({ overrides: z.array(upstreamConfig).optional(), defaults: upstreamConfig.optional() }).optional(),
  destination: z.object({ addresses: z.array(z.string()).optional(), port: z.number().int().optional() }).optional(),
  virtualPorts: z.array(VirtualPort).optional(),
  maxInboundConnections: z.number().int().optional(),
  rateLimits: RateLimits.optional(),
  localConnectTimeoutMs: z.number().int().optional(),
  localRequestTimeoutMs: z.number().int().optional(),
  balanceInboundConnections: z.string().optional(),
  envoyExtensions: z.array(envoyExtension).optional(),
  ...indexes,
})
export type ServiceDefaults = z.infer<typeof ServiceDefaults>

export const ProxyDefaults = z.object({
  kind: z.literal('proxy-defaults'),
  name: z.string().default('global'),
  config: opaque.optional(),
  mode: z.string().optional(),
  transparentProxy: TransparentProxy.default({}),
  mutualTlsMode: z.string().optional(),
  meshGateway: MeshGatewayMode.default({}),
  expose: Expose.default({}),
  accessLogs: AccessLogs.default({}),
  envoyExtensions: z.array(envoyExtension).optional(),
  failoverPolicy: FailoverPolicy.optional(),
  prioritizeByLocality: PrioritizeByLocality.optional(),
  ...indexes,
})
export type ProxyDefaults = z.infer<typeof ProxyDefaults>

const tlsDirection = z.object({
  tlsMinVersion: z.string().optional(),
  tlsMaxVersion: z.string().optional(),
  cipherSuites: z.array(z.string()).optional(),
})

export const Mesh = z.object({
  kind: z.literal('mesh'),
  transparentProxy: z.object({ meshDestinationsOnly: z.boolean().optional() }).default({}),
  allowEnablingPermissiveMutualTls: z.boolean().optional(),
  validateClusters: z.boolean().optional(),
  tls: z.object({ incoming: tlsDirection.optional(), outgoing: tlsDirection.optional() }).optional(),
  http: z
    .object({
      sanitizeXForwardedClientCert: z.boolean().default(false),
      incoming: z.object({ requestNormalization: RequestNormalization.optional() }).optional(),
    })
    .optional(),
  peering: z.object({ peerThroughMeshGateways: z.boolean().default(false) }).optional(),
  peerLimits: z.array(PeerLimit).optional(),
  /** If set, peers are not sent the terms of their shares (mesh/sharing/terms.ts). */
  hideTermsFromPeers: z.boolean().optional(),
  /**
   * Guests call host names in `domain`. `certificate` names a `file-system-certificate`; without it, gateways present their own leaf
   * certificate.
   */
  guests: z.object({ domain: z.string().optional(), certificate: z.string().optional() }).optional(),
  ...indexes,
})
export type Mesh = z.infer<typeof Mesh>

export const ExportedServices = z.object({
  kind: z.literal('exported-services'),
  name: z.string().default(''),
  services: z
    .array(
      z.object({
        name: z.string().default(''),
        /** The only namespace is "default". */
        namespace: z.string().optional(),
        consumers: z
          .array(
            z.object({
              peer: z
                .string()
                .optional()
                .meta({ aliases: ['PeerName'] }),
              partition: z.string().optional(),
              samenessGroup: z.string().optional(),
            }),
          )
          .default([]),
      }),
    )
    .default([]),
  ...indexes,
})
export type ExportedServices = z.infer<typeof ExportedServices>

/** Every kind that can be stored, with its schema. */
export const configEntryKinds = {
  'service-defaults': ServiceDefaults,
  'proxy-defaults': ProxyDefaults,
  mesh: Mesh,
  'exported-services': ExportedServices,
  'imported-services': ImportedServices,
  'service-intentions': ServiceIntentions,
  'sameness-group': SamenessGroup,
  'service-resolver': ServiceResolver,
  'service-router': ServiceRouter,
  'service-splitter': ServiceSplitter,
  'jwt-provider': JwtProvider,
  'ingress-gateway': IngressGateway,
  'terminating-gateway': TerminatingGateway,
  'api-gateway': ApiGateway,
  'http-route': HttpRoute,
  'tcp-route': TcpRoute,
  'inline-certificate': InlineCertificate,
  'file-system-certificate': FileSystemCertificate,
} as const
export type ConfigEntryKind = keyof typeof configEntryKinds
export type EntryOf<K extends ConfigEntryKind> = z.infer<(typeof configEntryKinds)[K]>
export type ConfigEntry = { [K in ConfigEntryKind]: EntryOf<K> }[ConfigEntryKind]

/** Consul's kinds that isthmus never stores, because only Consul's own controller writes them. */
export const absentKinds: ReadonlySet<string> = new Set(['bound-api-gateway'])

export function isConfigEntryKind(kind: string): kind is ConfigEntryKind {
  return Object.hasOwn(configEntryKinds, kind)
}

/** `text` is the error without the prefix that the HTTP API adds for decoding errors (code `bad-request`). */
export type ParsedConfigEntry =
  | { ok: true; value: ConfigEntry }
  | { ok: false; code: Extract<ErrorCode, 'bad-request' | 'invalid' | 'permission-denied'>; text: string; issues: DecodeIssue[] }

/**
 * Parses an entry like Consul: it accepts CamelCase or snake_case keys and weak types, and reports every unknown key. The entry's
 * `Partition` is dropped. Pass `partition`, the partition that the entry is written to, if it is known.
 */
export function parseConfigEntry(input: unknown, partition?: string): ParsedConfigEntry {
  if (typeof input !== 'object' || input === null || Array.isArray(input)) {
    const got = Array.isArray(input) ? 'slice' : input === null ? 'nil' : typeof input
    return refuse('bad-request', `'' expected a map, got '${got}'`)
  }
  const { kind, Kind, hash: _hash, Hash: _Hash, ...rest } = input as Record<string, unknown>
  const named = Kind ?? kind
  if (named === undefined) return refuse('bad-request', 'Payload does not contain a kind/Kind key at the top level')
  if (typeof named !== 'string') return refuse('bad-request', 'Kind value in payload is not a string')
  if (named === 'bound-api-gateway') return refuse('permission-denied', 'Permission denied: only writeable by controller')
  if (named === 'rate-limit')
    return refuse('bad-request', 'isthmus does not support rate limits for its API (the kind rate-limit); remove the entry')
  if (!isConfigEntryKind(named)) return refuse('bad-request', `invalid config entry kind: ${named}`)
  const members = Object.fromEntries(Object.entries(rest).filter(([key, value]) => !isPartitionKey(key, value)))
  // Ignore a `Partition` key in places whose schema has none, as long as it names the entry's own partition.
  const ignores = (key: string, value: unknown, path: string) =>
    asksNothing(key, value, path, named) || (isPartitionKey(key, value) && (partition === undefined || value.toLowerCase() === partition))
  const decoded = decode(configEntryKinds[named], { ...members, kind: named }, { weak: true, ignores })
  const issues = [...(decoded.ok ? [] : decoded.issues), ...(named === 'exported-services' ? peerNameKeys(rest) : [])]
  if (decoded.ok && issues.length === 0) return { ok: true, value: decoded.value }
  return { ok: false, code: 'bad-request', text: decodeText(issues, named), issues }
}

function refuse(code: 'bad-request' | 'invalid' | 'permission-denied', text: string): ParsedConfigEntry {
  return { ok: false, code, text, issues: [{ path: '', message: text }] }
}

function decodeText(issues: readonly DecodeIssue[], kind: string): string {
  const wrong = issues.filter(issue => issue.unknownKey === undefined)
  if (wrong.length > 0) {
    return `${wrong.length} error(s) decoding:\n\n${wrong.map(({ path, message }) => `* error decoding '${path}': ${message}`).join('\n')}`
  }
  return multiError(
    issues.map(({ path }) => {
      const enterprise = path.toLowerCase().endsWith('namespace')
        ? `, namespaces are a consul enterprise feature${noNamespaces}`
        : /\.partition$/i.test(path)
          ? ', which cannot name another partition'
          : ''
      return newerFeatureProblem(path, kind) ?? `invalid config key ${JSON.stringify(path)}${enterprise}`
    }),
  )
}

/**
 * Reports `PeerName` keys in the consumers of an exported-services entry as unknown. Unlike other aliases, `peer_name` is accepted only in
 * snake case.
 */
function peerNameKeys(entry: Record<string, unknown>): DecodeIssue[] {
  const issues: DecodeIssue[] = []
  for (const [i, service] of listOf(entry['Services'] ?? entry['services']).entries()) {
    for (const [j, consumer] of listOf(service['Consumers'] ?? service['consumers']).entries()) {
      const key = Object.keys(consumer).find(name => name.toLowerCase() === 'peername')
      if (key !== undefined) issues.push({ path: `Services[${i}].Consumers[${j}].${key}`, message: 'unknown key', unknownKey: key })
    }
  }
  return issues
}

function listOf(value: unknown): Record<string, unknown>[] {
  return Array.isArray(value) ? value.filter(each => typeof each === 'object' && each !== null) : []
}
