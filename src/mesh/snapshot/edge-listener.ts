/**
 * Schemas for the listeners of ingress and API gateways (edge gateways). Both kinds of config entries reach a proxy in this form, which
 * contains no private key.
 */
import * as z from 'zod'
import { HeaderModifiers } from '../config/entry-members.ts'
import { JwtRequirement } from '../config/intention-entry.ts'
import { RouteDestination } from '../config/routing-entry.ts'

export const edgeKinds = ['ingress-gateway', 'api-gateway'] as const

export function isEdgeKind(kind: string | undefined): kind is (typeof edgeKinds)[number] {
  return kind === 'ingress-gateway' || kind === 'api-gateway'
}

const ValueMatch = z.object({ name: z.string(), match: z.enum(['exact', 'prefix', 'suffix', 'regex', 'present']), value: z.string() })

export const EdgeMatch = z.object({
  path: z.object({ match: z.enum(['exact', 'prefix', 'regex']), value: z.string() }),
  /** Empty matches any method. */
  method: z.string(),
  headers: z.array(ValueMatch),
  query: z.array(ValueMatch),
})
export type EdgeMatch = z.infer<typeof EdgeMatch>

export const EdgeTarget = z.object({
  /** The name of an `upstream` or `chain` resource. */
  service: z.string(),
  weight: z.number().int(),
  /** Header modifiers, applied in list order. */
  requestHeaders: z.array(HeaderModifiers),
  responseHeaders: z.array(HeaderModifiers),
  /** Replaces the matched prefix, or the whole path. */
  rewrite: z.string().optional(),
  /** Timeouts and retries that replace the ones of the service's router and resolver. */
  limits: RouteDestination.optional(),
})
export type EdgeTarget = z.infer<typeof EdgeTarget>

export const EdgeRule = z.object({
  /** The config entry and rule index that define this rule, as in `http-route/shop[0]`. */
  entry: z.string(),
  match: EdgeMatch,
  targets: z.array(EdgeTarget),
  /** JWT requirements, all of which a request must meet. */
  jwt: z.array(JwtRequirement).optional(),
})
export type EdgeRule = z.infer<typeof EdgeRule>

export const EdgeHost = z.object({
  /** In lower case: `shop.example.com`, `*.example.com`, `web.ingress.*` or `*`; with a port only if requests must name it. */
  name: z.string(),
  /** The first matching rule applies. */
  rules: z.array(EdgeRule),
})
export type EdgeHost = z.infer<typeof EdgeHost>

/** A listener's certificate. `mesh` is the gateway's own leaf certificate. For `inline`, the gateway asks its agent for the private key. */
export const EdgeCertificate = z.discriminatedUnion('source', [
  z.object({ source: z.literal('mesh') }),
  z.object({ source: z.literal('inline'), name: z.string(), certPem: z.string() }),
  z.object({ source: z.literal('files'), name: z.string(), certFile: z.string(), keyFile: z.string() }),
])
export type EdgeCertificate = z.infer<typeof EdgeCertificate>

export const EdgeTls = z.object({
  /** The first certificate is the default, for clients whose SNI matches none. With an empty list, no handshake succeeds. */
  certificates: z.array(EdgeCertificate),
  /** TLS settings in Consul's spelling; empty for the default. */
  minVersion: z.string(),
  maxVersion: z.string(),
  cipherSuites: z.array(z.string()),
})
export type EdgeTls = z.infer<typeof EdgeTls>

/** Resource name: the port. */
export const EdgeListener = z.object({
  port: z.number().int(),
  /** `http` covers every HTTP version. A `tcp` listener has the single host `*` with one rule. */
  protocol: z.enum(['tcp', 'http']),
  tls: EdgeTls.optional(),
  hosts: z.array(EdgeHost),
  /** Every request is redirected to HTTPS on this port. */
  redirectPort: z.number().int().optional(),
})
export type EdgeListener = z.infer<typeof EdgeListener>
