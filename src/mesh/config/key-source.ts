/**
 * The source from which a proxy loads the keys of a jwt-provider whose entry does not contain them. Defaults and limits are applied here,
 * so proxies need not apply any.
 */
import * as z from 'zod'
import { isObject } from '../../lib/shape.ts'
import type { Unenforced } from './entry-problems.ts'

/** The CAs that verify a key server. Exactly one field is set. */
const TrustedCa = z.object({ file: z.string().optional(), variable: z.string().optional(), pem: z.string().optional() })
export type TrustedCa = z.infer<typeof TrustedCa>

const RemoteKeys = z.object({
  uri: z.string(),
  /** Timeout of one attempt, from the DNS lookup to the last byte. */
  timeoutMs: z.number(),
  cacheMs: z.number(),
  retry: z.object({ count: z.number(), firstMs: z.number(), maxMs: z.number() }),
  /** If true, a starting sidecar opens its public port without waiting for the first fetch. */
  isAsync: z.boolean(),
  /** CAs that verify the key server. The default is the system's roots. */
  trustedCa: TrustedCa.optional(),
})
export type RemoteKeys = z.infer<typeof RemoteKeys>

/** A local file or a remote URI. Exactly one field is set. */
export const KeySource = z.object({ file: z.string().optional(), remote: RemoteKeys.optional() })
export type KeySource = z.infer<typeof KeySource>

/** `JSONWebKeySet.Remote` of an entry. */
export interface RemoteSettings {
  uri?: string | undefined
  requestTimeoutMs?: number | undefined
  cacheDurationMs?: number | undefined
  fetchAsynchronously?: boolean | undefined
  retryPolicy?: unknown
  jwksCluster?: unknown
}

const defaults = { timeoutMs: 5000, cacheMs: 600_000, retryMs: 1000 } as const
const limits = { maxTimeoutMs: 60_000, minCacheMs: 1000, minRetryMs: 100 } as const

export function remoteKeysOf(settings: RemoteSettings): RemoteKeys {
  const { uri = '', requestTimeoutMs, cacheDurationMs, fetchAsynchronously = false, retryPolicy, jwksCluster } = settings
  const intervalMs = (name: string) => positive(Number(memberAt(retryPolicy, 'RetryPolicyBackOff', name)) / 1e6)
  const firstMs = Math.max(intervalMs('BaseInterval') ?? defaults.retryMs, limits.minRetryMs)
  const trustedCa = trustedCaOf(memberAt(jwksCluster, 'TLSCertificates', 'TrustedCA'))
  return {
    uri,
    timeoutMs: Math.min(positive(requestTimeoutMs) ?? defaults.timeoutMs, limits.maxTimeoutMs),
    cacheMs: Math.max(positive(cacheDurationMs) ?? defaults.cacheMs, limits.minCacheMs),
    retry: {
      count: positive(Number(memberAt(retryPolicy, 'NumRetries'))) ?? 0,
      firstMs,
      maxMs: Math.max(intervalMs('MaxInterval') ?? 10 * firstMs, firstMs),
    },
    isAsync: fetchAsynchronously,
    ...(trustedCa ? { trustedCa } : {}),
  }
}

/**
 * Converts a `TrustedCA` setting. If it has no usable field, the result trusts no server, because it must not fall back to the public CAs.
 */
function trustedCaOf(given: unknown): TrustedCa | undefined {
  if (given === undefined) return undefined
  const [file, variable, pem, bytes] = ['Filename', 'EnvironmentVariable', 'InlineString', 'InlineBytes'].map(name => {
    const value = memberAt(given, name)
    return typeof value === 'string' ? value : ''
  })
  if (file) return { file }
  if (variable) return { variable }
  try {
    return { pem: pem || atob(bytes ?? '') }
  } catch {
    return { pem: '' }
  }
}

/** Lists the settings that have no effect, each as its name, its value and what happens instead. */
export function remoteNotes({ uri = '', jwksCluster }: RemoteSettings): [string, unknown, string][] {
  if (!/^https?:\/\//i.test(uri)) {
    return [['JSONWebKeySet.Remote', uri, 'keys are fetched over http and https only, so no token of this provider is valid']]
  }
  const row = (path: string, instead: string): [string, unknown, string] => {
    return [`JSONWebKeySet.Remote.JWKSCluster.${path}`, memberAt(jwksCluster, ...path.split('.')), instead]
  }
  return [
    row('DiscoveryType', 'the host of the URI is looked up for each fetch'),
    row('ConnectTimeout', 'RequestTimeoutMs limits the whole fetch'),
    /^https/i.test(uri)
      ? row('TLSCertificates.CaCertificateProviderInstance', 'the server is verified with TrustedCA, or else with the system roots')
      : row('TLSCertificates', 'the URI is not https, so the server is not verified'),
  ]
}

/** Reports TLS settings that are meant to verify the key server but would not be applied. */
export function ignoredTrust({ uri = '', jwksCluster }: RemoteSettings): Unenforced | undefined {
  const has = (...path: string[]) => Boolean(memberAt(jwksCluster, 'TLSCertificates', ...path))
  const hasProvider = has('CaCertificateProviderInstance', 'InstanceName')
  if (/^http:/i.test(uri) && (hasProvider || has('TrustedCA')))
    return { text: 'JWKSCluster has TLSCertificates, but the URI is not https', advice: 'use https, or remove TLSCertificates' }
  if (!hasProvider || has('TrustedCA')) return undefined
  return { text: 'CaCertificateProviderInstance is not supported', advice: 'name the CA of the key server in TrustedCA' }
}

/** Reads a struct that is stored as it was written, in CamelCase or snake_case. */
function memberAt(struct: unknown, ...path: string[]): unknown {
  let found = struct
  for (const name of path) {
    if (!isObject(found)) return undefined
    found = Object.entries(found).find(([key]) => key.replaceAll('_', '').toLowerCase() === name.toLowerCase())?.[1]
  }
  return found ?? undefined
}

function positive(value: number | undefined): number | undefined {
  return value !== undefined && Number.isFinite(value) && value > 0 ? value : undefined
}
