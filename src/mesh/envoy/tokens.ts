/** Envoy's filter for JWTs, with the keys of each provider. */
import { hostOfUrl } from '../../lib/net/address.ts'
import type { KeySource } from '../config/key-source.ts'
import type { JwtProviderResource } from '../snapshot/snapshot.ts'
import { appCluster } from './clusters.ts'
import type { Configuration, Surroundings } from './configuration.ts'
import { extension, isIpAddress, seconds, typed, type Json } from './forms.ts'
import { anyPath } from './routes.ts'

type Remote = NonNullable<KeySource['remote']>

const filter = 'envoy.filters.http.jwt_authn'

export function tokenMetadata(provider: string): { filter: string; header: string; claims: string } {
  return { filter, header: `jwt_header_${provider}`, claims: `jwt_payload_${provider}` }
}

/** The JWT providers that have a usable key source, in Envoy's form and by name. */
export type Providers = ReadonlyMap<string, Json>

/** Converts the providers to Envoy's form, and adds the clusters of their key servers. */
export function tokenProviders(into: Configuration, given: ReadonlyMap<string, JwtProviderResource>): Providers {
  return new Map(
    [...given].flatMap(([name, provider]) => {
      const keys = keysOf(into, name, provider)
      return keys ? [[name, { ...providerOf(name, provider), ...keys }] as const] : []
    }),
  )
}

const joined = (how: 'requires_any' | 'requires_all', requirements: readonly Json[]) =>
  requirements.length === 1 ? requirements[0]! : { [how]: { requirements } }

function filterOf(providers: Providers, members: Json): Json {
  return extension(filter, 'filters.http.jwt_authn.v3.JwtAuthentication', { providers: Object.fromEntries(providers), ...members })
}

/** Returns a JWT filter that rejects nothing. It records a request's valid tokens in metadata, which the RBAC rules then check. */
export function notingTokens(providers: Providers): Json[] {
  const each = [...providers.keys()].map(provider_name => joined('requires_any', [{ provider_name }, { allow_missing_or_failed: {} }]))
  return each.length === 0 ? [] : [filterOf(providers, { rules: [{ match: anyPath, requires: joined('requires_all', each) }] })]
}

/** Groups of provider names. A request needs a token from one provider of each group. */
type Groups = readonly (readonly string[])[]

/** A filter that answers 401 where a route has a `tokenDemand` that is not met. */
export function demandingTokens(providers: Providers, demands: readonly Groups[]): Json[] {
  const anyOf = (group: readonly string[]) =>
    joined(
      'requires_any',
      group.map(provider_name => ({ provider_name })),
    )
  const entries = demands.map(groups => [JSON.stringify(groups), joined('requires_all', groups.map(anyOf))] as const)
  return entries.length === 0
    ? []
    : [filterOf(providers, { requirement_map: Object.fromEntries(entries.sort(([a], [b]) => (a < b ? -1 : 1))) })]
}

export function tokenDemand(groups: Groups): Json {
  return { [filter]: typed('filters.http.jwt_authn.v3.PerRouteConfig', { requirement_name: JSON.stringify(groups) }) }
}

function providerOf(name: string, { issuer, audiences, locations, clockSkewSeconds, forwarding }: JwtProviderResource): Json {
  const { header, claims } = tokenMetadata(name)
  return {
    issuer,
    audiences,
    // Envoy treats 0 as its default of 60 seconds.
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

function keysOf(into: Configuration, name: string, provider: JwtProviderResource): Json | undefined {
  const { around } = into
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

function keyServer(name: string, url: URL, { trustedCa, timeoutMs }: Remote, around: Surroundings): Json {
  const address = hostOfUrl(url)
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
