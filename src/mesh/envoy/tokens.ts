/** Envoy's filter for JWTs. It refuses nothing: it notes the valid tokens of a request, and the rules of RBAC ask for them. */
import type { KeySource } from '../config/key-source.ts'
import type { JwtProviderResource } from '../snapshot.ts'
import { appCluster } from './clusters.ts'
import type { Configuration } from './configuration.ts'
import { extension, isIpAddress, seconds, type Json } from './forms.ts'
import { anyPath } from './routes.ts'

type Remote = NonNullable<KeySource['remote']>

const filter = 'envoy.filters.http.jwt_authn'

export function tokenMetadata(provider: string): { filter: string; header: string; claims: string } {
  return { filter, header: `jwt_header_${provider}`, claims: `jwt_payload_${provider}` }
}

export interface TokenSurroundings {
  /** The CAs that verify a key server without a `TrustedCA`, as PEM. */
  publicRoots(): string
  /** Whether the text is a key set with a key. Envoy refuses a listener with any other. */
  hasKeys(jwks: string): boolean
}

/** Empty without a provider that can have keys. Adds the clusters of key servers. */
export function tokenFilters(into: Configuration, given: ReadonlyMap<string, JwtProviderResource>, around: TokenSurroundings): Json[] {
  const usable = [...given].flatMap(([name, provider]) => {
    const keys = keysOf(into, name, provider, around)
    return keys ? [[name, { ...providerOf(name, provider), ...keys }] as const] : []
  })
  if (usable.length === 0) return []
  const requirements = usable.map(([provider_name]) => ({
    requires_any: { requirements: [{ provider_name }, { allow_missing_or_failed: {} }] },
  }))
  const requires = requirements.length === 1 ? requirements[0] : { requires_all: { requirements } }
  return [
    extension(filter, 'filters.http.jwt_authn.v3.JwtAuthentication', {
      providers: Object.fromEntries(usable),
      rules: [{ match: anyPath, requires }],
    }),
  ]
}

function providerOf(name: string, { issuer, audiences, locations, clockSkewSeconds, forwarding }: JwtProviderResource): Json {
  const { header, claims } = tokenMetadata(name)
  return {
    issuer,
    audiences,
    // Envoy takes 0 for its default of 60.
    clock_skew_seconds: Math.max(clockSkewSeconds, 1),
    from_headers: locations.flatMap(each => (each.header ? [{ name: each.header.name, value_prefix: each.header.valuePrefix }] : [])),
    from_params: locations.flatMap(each => each.queryParam?.name ?? []),
    from_cookies: locations.flatMap(each => each.cookie?.name ?? []),
    forward: !locations.some(each => each.header && each.header.forward !== true),
    forward_payload_header: forwarding?.header,
    pad_forward_payload_header: forwarding?.pad,
    header_in_metadata: header,
    payload_in_metadata: claims,
  }
}

function keysOf(into: Configuration, name: string, provider: JwtProviderResource, around: TokenSurroundings): Json | undefined {
  const { file, remote } = provider.keySource ?? {}
  if (file) return { local_jwks: { filename: file } }
  if (remote === undefined) return around.hasKeys(provider.jwks) ? { local_jwks: { inline_bytes: provider.jwks } } : undefined
  const url = URL.canParse(remote.uri) ? new URL(remote.uri) : undefined
  if (url === undefined || !/^https?:$/.test(url.protocol) || remote.trustedCa?.pem === '') return undefined
  const cluster = `jwks_cluster_${name}`
  into.add('cluster', cluster, () => keyServer(cluster, url, remote, around), [provider])
  const { count, firstMs, maxMs } = remote.retry
  return {
    remote_jwks: {
      http_uri: { uri: remote.uri, cluster, timeout: seconds(remote.timeoutMs) },
      cache_duration: seconds(remote.cacheMs),
      async_fetch: { fast_listener: remote.isAsync },
      retry_policy: { num_retries: count, retry_back_off: { base_interval: seconds(firstMs), max_interval: seconds(maxMs) } },
    },
  }
}

function keyServer(name: string, url: URL, { trustedCa, timeoutMs }: Remote, around: TokenSurroundings): Json {
  const address = url.hostname.replace(/^\[|\]$/g, '')
  const isSecure = url.protocol === 'https:'
  const cluster = appCluster(name, { address, port: Number(url.port) || (isSecure ? 443 : 80) }, 'http', timeoutMs)
  if (!isSecure) return cluster
  const { file, variable, pem } = trustedCa ?? {}
  const validation_context = {
    trusted_ca: file ? { filename: file } : variable ? { environment_variable: variable } : { inline_string: pem ?? around.publicRoots() },
    match_typed_subject_alt_names: [{ san_type: isIpAddress(address) ? 'IP_ADDRESS' : 'DNS', matcher: { exact: address } }],
  }
  const tls = {
    sni: isIpAddress(address) ? undefined : address,
    common_tls_context: { tls_params: { tls_maximum_protocol_version: 'TLSv1_3' }, validation_context },
  }
  return { ...cluster, transport_socket: extension('tls', 'transport_sockets.tls.v3.UpstreamTlsContext', tls) }
}
