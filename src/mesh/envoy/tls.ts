/** TLS settings of an Envoy. Certificates and CA roots are separate SDS secrets, so that a renewal closes no connection. */
import { selfIssued } from '../../lib/tls/self-issued.ts'
import { noTlsLimits, type TlsLimits } from '../config/mesh-tls.ts'
import type { EdgeCertificate } from '../snapshot/edge-listener.ts'
import type { RootsPlan } from '../plan/plan.ts'
import type { Configuration } from './configuration.ts'
import { extension, sameStream, type Json } from './forms.ts'
import { joinedPems } from '../../lib/tls/pem.ts'

export interface EnvoyLeaf {
  certPem: string
  keyPem: string
}

/** The certificates of an Envoy, with their keys. Each is the same object until it changes. */
export interface EnvoyKeys {
  leaf: EnvoyLeaf
  /** Returns the leaf certificate of a service behind a terminating gateway. */
  linked(service: string): EnvoyLeaf | undefined
  inline(certificate: EdgeCertificate): EnvoyLeaf | undefined
}

export const secret = (name: string): Json => ({ name, sds_config: sameStream })
const bundle = ({ pems }: Pick<RootsPlan, 'pems'>) => ({ inline_string: joinedPems(pems) })

export function addLeaf(into: Configuration, name: string, leaf: EnvoyLeaf): void {
  const tls_certificate = { certificate_chain: { inline_string: leaf.certPem }, private_key: { inline_string: leaf.keyPem } }
  into.add('secret', name, () => ({ name, tls_certificate }), [leaf])
}

export function addRoots(into: Configuration, roots: Iterable<RootsPlan>): void {
  for (const each of roots) {
    if (each.pems.length === 0) continue
    const name = `roots:${each.realm}`
    into.add('secret', name, () => ({ name, validation_context: { trusted_ca: bundle(each) } }), [each])
  }
}

/**
 * Adds a secret that verifies each caller by the roots of the trust domain that it claims, and returns the validation context. With
 * `matchers`, only matching URIs are accepted.
 */
export function addCallerRoots(into: Configuration, name: string, roots: readonly RootsPlan[], matchers?: readonly Json[]): Json {
  // A guest (a partner that runs no mesh) has no CA roots here, because its calls arrive only through a mesh gateway.
  const trusted = [...new Set(roots.flatMap(each => (each.pems.length > 0 ? each.trustDomain : [])))].flatMap(trustDomain => {
    const owners = roots.filter(each => each.trustDomain === trustDomain)
    const pems = commonRoots(owners)
    if (pems.length > 0 || owners.length === 1) return [{ trustDomain, pems }]
    const peers = owners.map(({ peer }) => peer).join(' and ')
    into.problems.add(
      `the callers of the peers ${peers} are refused: they have one trust domain and no common root; export to only one of them`,
    )
    return []
  })
  const make = () => {
    const trust_domains = trusted.map(each => ({ name: each.trustDomain, trust_bundle: bundle({ pems: each.pems.map(selfIssued) }) }))
    const validator = extension('envoy.tls.cert_validator.spiffe', 'transport_sockets.tls.v3.SPIFFECertValidatorConfig', { trust_domains })
    return { name, validation_context: { custom_validator_config: validator } }
  }
  into.add('secret', name, make, roots)
  return matchers ? withNames(name, matchers) : { validation_context_sds_secret_config: secret(name) }
}

/**
 * Returns the CA roots that all peers in one trust domain have in common. Envoy has a single bundle for each trust domain, so a root that
 * only one peer lists could sign certificates for another peer's partition.
 */
function commonRoots([first, ...others]: readonly RootsPlan[]): string[] {
  return first!.pems.filter(pem => others.every(({ pems }) => pems.some(each => each.trim() === pem.trim())))
}

/**
 * Returns a validation context that accepts a certificate if the roots of `realm` (a trust domain and partition) have signed it, and its
 * URI matches one of `matchers`.
 */
export function verifiedBy(realm: string, matchers: readonly Json[]): Json {
  return withNames(`roots:${realm}`, matchers)
}

function withNames(roots: string, matchers: readonly Json[]): Json {
  return {
    combined_validation_context: {
      default_validation_context: { match_typed_subject_alt_names: matchers.map(matcher => ({ san_type: 'URI', matcher })) },
      validation_context_sds_secret_config: secret(roots),
    },
  }
}

export function clientTls(sni: string, verification: Json, limits: TlsLimits | undefined): Json {
  return extension('tls', 'transport_sockets.tls.v3.UpstreamTlsContext', { sni, common_tls_context: common(verification, 'leaf', limits) })
}

export function serverTls(protocols: readonly string[], verification: Json, limits: TlsLimits | undefined, leaf = 'leaf'): Json {
  const common_tls_context = { ...common(verification, leaf, limits), alpn_protocols: protocols }
  return extension('tls', 'transport_sockets.tls.v3.DownstreamTlsContext', { common_tls_context, require_client_certificate: true })
}

function common(verification: Json, leaf: string, { minVersion, maxVersion, ciphers } = noTlsLimits): Json {
  const tls_params = {
    tls_minimum_protocol_version: minVersion.replace('.', '_'),
    tls_maximum_protocol_version: maxVersion.replace('.', '_'),
    cipher_suites: ciphers,
  }
  return { tls_params, tls_certificate_sds_secret_configs: [secret(leaf)], ...verification }
}
