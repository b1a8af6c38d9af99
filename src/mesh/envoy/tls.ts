/** The TLS of an Envoy. Certificates and roots are secrets of their own, so that a renewal closes no connection. */
import { noTlsLimits, type TlsLimits } from '../config/mesh-tls.ts'
import type { RootsPlan } from '../plan.ts'
import type { Configuration } from './configuration.ts'
import { extension, sameStream, type Json } from './forms.ts'

export interface EnvoyLeaf {
  certPem: string
  keyPem: string
}

const secret = (name: string) => ({ name, sds_config: sameStream })
const bundle = ({ pems }: RootsPlan) => ({ inline_string: pems.map(pem => `${pem.trim()}\n`).join('') })

export function addSecrets(into: Configuration, leaf: EnvoyLeaf, roots: Iterable<RootsPlan>): void {
  const tls_certificate = { certificate_chain: { inline_string: leaf.certPem }, private_key: { inline_string: leaf.keyPem } }
  into.add('secret', 'leaf', () => ({ name: 'leaf', tls_certificate }), [leaf])
  for (const each of roots) {
    const name = `roots:${each.trustDomain}`
    into.add('secret', name, () => ({ name, validation_context: { trusted_ca: bundle(each) } }), [each])
  }
}

/** Each caller is verified by the roots of the trust domain that it claims. */
export function addCallerRoots(into: Configuration, roots: readonly RootsPlan[]): void {
  const make = () => {
    const trust_domains = roots.map(each => ({ name: each.trustDomain, trust_bundle: bundle(each) }))
    const validator = extension('envoy.tls.cert_validator.spiffe', 'transport_sockets.tls.v3.SPIFFECertValidatorConfig', { trust_domains })
    return { name: 'callers', validation_context: { custom_validator_config: validator } }
  }
  into.add('secret', 'callers', make, roots)
}

/** Accepts the URIs that one of the matchers names, signed by the roots of this trust domain. */
export function verifiedBy(trustDomain: string, matchers: readonly Json[]): Json {
  return {
    combined_validation_context: {
      default_validation_context: { match_typed_subject_alt_names: matchers.map(matcher => ({ san_type: 'URI', matcher })) },
      validation_context_sds_secret_config: secret(`roots:${trustDomain}`),
    },
  }
}

export const verifiedAsCaller: Json = { validation_context_sds_secret_config: secret('callers') }

export function clientTls(sni: string, verification: Json, limits: TlsLimits | undefined): Json {
  return extension('tls', 'transport_sockets.tls.v3.UpstreamTlsContext', { sni, common_tls_context: common(verification, limits) })
}

export function serverTls(protocols: readonly string[], verification: Json, limits: TlsLimits | undefined): Json {
  const common_tls_context = { ...common(verification, limits), alpn_protocols: protocols }
  return extension('tls', 'transport_sockets.tls.v3.DownstreamTlsContext', { common_tls_context, require_client_certificate: true })
}

function common(verification: Json, { minVersion, maxVersion, ciphers } = noTlsLimits): Json {
  const tls_params = {
    tls_minimum_protocol_version: minVersion.replace('.', '_'),
    tls_maximum_protocol_version: maxVersion.replace('.', '_'),
    cipher_suites: ciphers,
  }
  return { tls_params, tls_certificate_sds_secret_configs: [secret('leaf')], ...verification }
}
