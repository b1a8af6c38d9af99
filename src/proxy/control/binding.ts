/**
 * A binding is a sidecar's plan together with its certificate. Requests read both through one reference, and a new plan or certificate
 * replaces the whole binding.
 */
import type { SidecarPlan } from '../../mesh/plan/plan.ts'
import { JwtVerifier, type LoadedKeys } from '../../wire/jwt/jwt-verifier.ts'
import type { ProxyIdentity } from '../identity/tls.ts'

export interface SidecarBinding {
  plan: SidecarPlan
  identity: ProxyIdentity
  /** Verifies tokens of callers. Undefined if the plan has no token providers. */
  tokens: JwtVerifier | undefined
  /** Replaces `tokens` where a called name requires a JWT. A verifier edits requests, so other callers must not meet that name's providers. */
  calledTokens: JwtVerifier | undefined
}

/** `keys` are the loaded keys of the jwt-providers that have a `keySource`. Without them, the tokens of these providers are refused. */
export function bindSidecar(plan: SidecarPlan, identity: ProxyIdentity, keys?: ReadonlyMap<string, LoadedKeys>): SidecarBinding {
  const tokens = plan.jwtProviders.size > 0 ? new JwtVerifier(plan.jwtProviders, keys) : undefined
  const calledTokens = plan.allJwtProviders.size > plan.jwtProviders.size ? new JwtVerifier(plan.allJwtProviders, keys) : tokens
  return { plan, identity, tokens, calledTokens }
}
