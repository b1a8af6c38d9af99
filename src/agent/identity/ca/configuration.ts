/**
 * The CA's configuration in the form of Consul's API. `config` is the provider's map as given, on top of the defaults; `readSettings`
 * interprets and checks it with Consul's error texts. A stored configuration is valid and never contains a private key or a credential.
 */
import * as z from 'zod'
import { formatDuration, parseDuration } from '../../../lib/duration.ts'
import { MeshError } from '../../../lib/errors.ts'
import { decode } from '../../../lib/shape.ts'
import type { KeyKind } from './certificate.ts'

export const CaConfiguration = z.object({
  provider: z.string().default('consul'),
  config: z.record(z.string(), z.unknown()).default({}),
  state: z.record(z.string(), z.string()).nullable().default(null),
  forceWithoutCrossSigning: z.boolean().default(false),
  createIndex: z.number().default(0),
  modifyIndex: z.number().default(0),
})
export type CaConfiguration = z.infer<typeof CaConfiguration>

/** The interpreted provider map. */
export interface CaSettings {
  leafTtlMs: number
  intermediateTtlMs: number
  rootTtlMs: number
  key: KeyKind
  /** Rate limit of signing requests; 0 means no limit. */
  csrMaxPerSecond: number
}

const hourMs = 3_600_000
export const defaultConfig = { IntermediateCertTTL: '8760h', LeafCertTTL: '72h', RootCertTTL: '87600h' } as const
const known = [
  'IntermediateCertTTL',
  'LeafCertTTL',
  'RootCertTTL',
  'PrivateKeyType',
  'PrivateKeyBits',
  'CSRMaxPerSecond',
  'CSRMaxConcurrent',
  'SkipValidate',
]
/** Consul's keys that are refused, because ignoring them would change whom the server trusts or how it authenticates. */
export const unsupportedOfVault = ['CAPath', 'TLSSkipVerify']
/** The configuration keys that each provider accepts in addition to `known`. */
const providerKeys: Record<string, readonly string[]> = {
  consul: ['PrivateKey', 'RootCert'],
  files: ['AnchorFile', 'CertFile', 'KeyFile', 'DedicatedAnchor'],
  vault: [
    'Address',
    'RootPKIPath',
    'IntermediatePKIPath',
    'Namespace',
    'RootPKINamespace',
    'CAFile',
    'CertFile',
    'KeyFile',
    'TLSServerName',
    'Token',
    'AuthMethod',
    'DedicatedAnchor',
    ...unsupportedOfVault,
  ],
}
export const caProviders = Object.keys(providerKeys)
/** Configuration keys with credentials. The API shows `hiddenValue` in place of their values. */
const secretKeys = ['Token', 'AuthMethod']
export const hiddenValue = 'hidden'

export interface GivenConfiguration {
  /** The configuration without the private key, and with `hiddenValue` in place of credentials. */
  configuration: CaConfiguration
  credentials: Record<string, unknown>
  /** The supplied private key and root certificate, in PEM. Each is empty if it was not given. */
  privateKey: string
  rootCert: string
  /** Keys of `config` that were not given, and have their defaults. */
  implied: string[]
}

/** Reads a configuration sent by a client; throws with Consul's error texts. */
export function readConfiguration(input: unknown): GivenConfiguration {
  const decoded = decode(CaConfiguration, input)
  if (!decoded.ok) {
    const { path, message } = decoded.issues[0]!
    throw new MeshError('bad-request', `Request decode failed: ${path === '' ? '' : `${path}: `}${message}`)
  }
  const { provider, config } = decoded.value
  if (!caProviders.includes(provider))
    throw new MeshError('invalid', `could not initialize provider: unknown CA provider ${JSON.stringify(provider)}`)
  const { PrivateKey, RootCert, ...given } = knownMembers(config, [...known, ...providerKeys[provider]!])
  const secrets = secretKeys.filter(name => given[name])
  const shown = { ...defaultConfig, ...given, ...Object.fromEntries(secrets.map(name => [name, hiddenValue])) }
  readSettings(shown)
  return {
    configuration: { ...decoded.value, config: shown, state: null, createIndex: 0, modifyIndex: 0 },
    credentials: Object.fromEntries(secrets.map(name => [name, given[name]])),
    implied: Object.keys(defaultConfig).filter(name => !(name in given)),
    privateKey: pemText('PrivateKey', PrivateKey),
    rootCert: pemText('RootCert', RootCert),
  }
}

/** Reads `ca_provider` and `ca_config` of an agent's configuration. */
export function ownConfiguration(own: { provider?: string | undefined; initialConfig?: Record<string, unknown> }): GivenConfiguration {
  return readConfiguration({ provider: own.provider || 'consul', config: own.initialConfig ?? {} })
}

/** Returns the fields of `object` that have one of these names, ignoring case and underscores. */
export function knownMembers(object: object, names: readonly string[]): Record<string, unknown> {
  const spelled = new Map(names.map(name => [name.toLowerCase(), name]))
  const members = Object.entries(object).map(([key, value]) => [spelled.get(key.toLowerCase().replaceAll('_', '')), value as unknown])
  return Object.fromEntries(members.filter(([name]) => name !== undefined)) as Record<string, unknown>
}

/** The message has Consul's prefix, which suits only the response to a change of the configuration. */
export class ProviderError extends MeshError {
  readonly problem: string

  constructor(problem: string) {
    super('invalid', `error configuring provider: ${problem}`)
    this.problem = problem
  }
}

export const providerError = (problem: string) => new ProviderError(problem)

function pemText(name: string, value: unknown): string {
  if (value === undefined || value === null) return ''
  if (typeof value !== 'string') throw providerError(`${name} is not a text`)
  return value.trim()
}

/** Interprets and checks the provider's map. */
export function readSettings(config: Record<string, unknown>): CaSettings {
  const settings: CaSettings = {
    leafTtlMs: ttl(config, 'LeafCertTTL'),
    intermediateTtlMs: ttl(config, 'IntermediateCertTTL'),
    rootTtlMs: ttl(config, 'RootCertTTL'),
    key: {
      type: (config.PrivateKeyType ?? 'ec') as KeyKind['type'],
      bits: number(config, 'PrivateKeyBits', config.PrivateKeyType === 'rsa' ? 2048 : 256),
    },
    csrMaxPerSecond: number(config, 'CSRMaxPerSecond', 50),
  }
  const problem = problemOf(settings)
  if (problem !== undefined) throw providerError(problem)
  return settings
}

function problemOf({ leafTtlMs, intermediateTtlMs, rootTtlMs, key, csrMaxPerSecond }: CaSettings): string | undefined {
  if (rootTtlMs < intermediateTtlMs) {
    return `root cert TTL is set and is not greater than intermediate cert ttl. root cert ttl: ${formatDuration(rootTtlMs)}, intermediate cert ttl: ${formatDuration(intermediateTtlMs)}`
  }
  if (leafTtlMs < hourMs) return 'leaf cert TTL must be greater or equal than 1h0m0s'
  if (leafTtlMs > 8760 * hourMs) return 'leaf cert TTL must be less than 8760h0m0s'
  if (intermediateTtlMs < 3 * hourMs) return 'Intermediate Cert TTL must be greater or equal than 3h'
  if (intermediateTtlMs < 3 * leafTtlMs) {
    return `Intermediate Cert TTL must be greater or equal than 3 * LeafCertTTL (>=${formatDuration(3 * leafTtlMs)}).`
  }
  // Certificates cannot hold dates after the year 9999.
  if (rootTtlMs > 1000 * 8760 * hourMs) return 'root cert TTL must be less than 8760000h0m0s'
  if (csrMaxPerSecond < 0) return 'CSRMaxPerSecond must be 0 (no limit) or greater'
  if (key.type === 'ec')
    return [224, 256, 384, 521].includes(key.bits) ? undefined : 'EC key length must be one of (224, 256, 384, 521) bits'
  if (key.type === 'rsa') return [2048, 4096].includes(key.bits) ? undefined : 'RSA key length must be 2048 or 4096 bits'
  return "private key type must be either 'ec' or 'rsa'"
}

/** Reads a TTL, given as a Go duration or in nanoseconds. Returns milliseconds. */
function ttl(config: Record<string, unknown>, name: string): number {
  const value = config[name]
  const ms = typeof value === 'number' ? value / 1e6 : parseDuration(String(value))
  if (ms === undefined || !Number.isFinite(ms)) {
    throw providerError(`error decoding config: ${name}: time: invalid duration ${JSON.stringify(value)}`)
  }
  return ms
}

function number(config: Record<string, unknown>, name: string, otherwise: number): number {
  const value = config[name]
  if (value === undefined || value === null || value === '') return otherwise
  const read = Number(value)
  if (!Number.isFinite(read)) {
    throw providerError(`error decoding config: ${name}: ${JSON.stringify(value)} is not a number`)
  }
  return read === 0 && name === 'PrivateKeyBits' ? otherwise : read
}
