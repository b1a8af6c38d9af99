/** An Envoy as an ingress or API gateway: its listeners and their TLS. The routes are in edge-routes.ts. */
import type { EdgeCertificate, EdgeListener, EdgeTls } from '../snapshot/edge-listener.ts'
import { opensslCipher, tlsVersion } from '../config/tls-settings.ts'
import type { SidecarPlan } from '../plan/plan.ts'
import { isHttpLike } from '../config/protocol.ts'
import { limitOf } from './callers.ts'
import { Clusters } from './clusters.ts'
import type { Configuration } from './configuration.ts'
import { EdgeTable } from './edge-routes.ts'
import { bindsOf, httpManager, rbacFilter, readsServerName, tcpProxy, tracingOf } from './filters.ts'
import { extension, listenerAt, type Json } from './forms.ts'
import { Called } from './routes.ts'
import { addLeaf, secret, type EnvoyKeys } from './tls.ts'
import { tokenProviders } from './tokens.ts'
import { filtersForHosts, setsHost } from './host-script.ts'

/** Connection manager settings for clients outside the mesh. */
const towardsClients = {
  use_remote_address: true,
  normalize_path: true,
  strip_trailing_host_dot: true,
  request_headers_timeout: '10s',
} as const

export function addEdgeGateway(into: Configuration, plan: SidecarPlan, keys: EnvoyKeys): void {
  const { self } = plan
  const clusters = new Clusters(into, self)
  const providers = tokenProviders(into, plan.jwtProviders)
  for (const listener of plan.listeners) {
    const { port, tls, protocol } = listener
    const stats = `ingress_upstream_${port}`
    const forRequests = () => {
      const table = new EdgeTable(listener, plan, clusters, providers)
      into.put('routes', table.json)
      // The RBAC filter is always present, so that a new JWT requirement of a rule also applies on open connections.
      const asks = extension(rbacFilter, 'filters.http.rbac.v3.RBAC')
      const hasHosts = (table.json['virtual_hosts'] as { routes?: Json[] }[]).some(({ routes = [] }) => setsHost(routes))
      return httpManager(self, stats, String(port), [...table.tokenFilters, asks, ...filtersForHosts(hasHosts)], {
        ...towardsClients,
        ...tracingOf(into, self),
      })
    }
    const forBytes = () => {
      const service = listener.hosts[0]?.rules[0]?.targets[0]?.service ?? ''
      const called = new Called(service, plan, clusters)
      return tcpProxy(self, stats, isHttpLike(called.protocol) ? clusters.of([]) : called.cluster())
    }
    const filters = [...limitOf(self), protocol === 'http' ? forRequests() : forBytes()]
    const secrets = tls?.certificates.flatMap(each => addCertificate(into, each, keys) ?? [])
    // A TLS listener without a certificate must not fall back to plaintext.
    if (secrets?.length === 0) {
      into.problems.add(`the port ${port} stays closed, because it has no certificate`)
      continue
    }
    const chain = tls
      ? { filters, transport_socket: clientsTls(tls, secrets!, protocol), transport_socket_connect_timeout: '10s' }
      : { filters }
    const called = listener.hosts.flatMap(({ rules }) => rules.flatMap(({ targets }) => targets.map(each => each.service)))
    const name = [...new Set(called)].map(each => new Called(each, plan, clusters).refusedMark).join('')
    const members = {
      filter_chains: [{ ...chain, ...(name && { name }) }],
      listener_filters: tls ? [readsServerName] : [],
      traffic_direction: 'OUTBOUND',
    }
    for (const address of new Set(bindsOf(self).map(each => each.address)))
      into.put('listener', listenerAt(nameOf(listener), { address, port }, members))
  }
}

function nameOf({ protocol, hosts }: EdgeListener): string {
  return protocol === 'http' ? 'http' : (hosts[0]?.rules[0]?.targets[0]?.service ?? 'tcp')
}

/** Adds a certificate as a secret and returns its name, or undefined if the private key is not available. */
function addCertificate(into: Configuration, certificate: EdgeCertificate, keys: EnvoyKeys): string | undefined {
  if (certificate.source === 'mesh') return 'leaf'
  const name = `${certificate.source}:${certificate.name}`
  if (certificate.source === 'files') {
    const tls_certificate = { certificate_chain: { filename: certificate.certFile }, private_key: { filename: certificate.keyFile } }
    into.put('secret', { name, tls_certificate })
    return name
  }
  const pair = keys.inline(certificate)
  if (pair) addLeaf(into, name, pair)
  return pair && name
}

function clientsTls(
  { minVersion, maxVersion, cipherSuites }: EdgeTls,
  secrets: readonly string[],
  protocol: EdgeListener['protocol'],
): Json {
  const tls_params = {
    tls_minimum_protocol_version: tlsVersion(minVersion, 'TLSv1.2').replace('.', '_'),
    tls_maximum_protocol_version: tlsVersion(maxVersion, 'TLSv1.3').replace('.', '_'),
    cipher_suites: cipherSuites.flatMap(each => opensslCipher(each) ?? []),
  }
  const alpn_protocols = protocol === 'http' ? ['h2', 'http/1.1'] : []
  return extension('tls', 'transport_sockets.tls.v3.DownstreamTlsContext', {
    common_tls_context: { tls_params, alpn_protocols, tls_certificate_sds_secret_configs: secrets.map(secret) },
  })
}
