/**
 * A plan with the certificate and the parsed roots that go with it. Requests read it through one reference, which a new plan or
 * certificate replaces as a whole.
 */
import type { X509Certificate } from 'node:crypto'
import type { SidecarPlan } from '../../mesh/plan/plan.ts'
import { JwtVerifier, type LoadedKeys } from '../../wire/jwt-verifier.ts'
import { readBundle } from '../identity/peer-identity.ts'
import type { ProxyIdentity } from '../identity/tls.ts'

export interface SidecarBinding {
  plan: SidecarPlan
  identity: ProxyIdentity
  /** Parsed roots by the realms whose services may connect. */
  inboundRoots: ReadonlyMap<string, readonly X509Certificate[]>
  /** The same roots as PEM, for the TLS handshake. */
  inboundPems: readonly string[]
  /** Verifies tokens of callers. Undefined if the plan has no token providers. */
  tokens: JwtVerifier | undefined
}

/** `keys` are those of the providers that have a `keySource`. Without them, the tokens of these providers are refused. */
export function bindSidecar(plan: SidecarPlan, identity: ProxyIdentity, keys?: ReadonlyMap<string, LoadedKeys>): SidecarBinding {
  const bundles = new Map([...new Set(plan.inboundRoots.values())].map(roots => [roots, readBundle(roots.pems)]))
  const inboundRoots = new Map([...plan.inboundRoots].map(([realm, roots]) => [realm, bundles.get(roots)!]))
  const inboundPems = [...bundles.keys()].flatMap(({ pems }) => pems)
  const tokens = plan.jwtProviders.size > 0 ? new JwtVerifier(plan.jwtProviders, keys) : undefined
  return { plan, identity, inboundRoots, inboundPems, tokens }
}
