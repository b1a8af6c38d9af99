/**
 * The request by which a proxy whose token is refused still follows its access rules. It proves its identities with its certificates,
 * which is all that lets it serve. The response has no endpoints, routes or keys.
 */
import * as z from 'zod'
import { Self } from '../../mesh/snapshot/snapshot.ts'
import { ResourceLine } from '../snapshots/snapshot-reader.ts'

export const accessRulesPath = '/v1/internal/isthmus/access-rules'

/** `waitMs` is below the timeout of a proxy's requests. A signature is accepted within `skewMs` of its time. */
export const accessRulesLimits = { proofs: 128, bytes: 512 * 1024, waitMs: 8000, skewMs: 300_000 } as const

export const signedText = (atMs: number) => Buffer.from(`isthmus access rules ${atMs}`)

export const AccessRulesRequest = z.object({
  atMs: z.number(),
  /** The proxy's own certificate, and at a terminating gateway those of its linked services, each with a signature of `signedText`. */
  proofs: z
    .array(z.object({ certPem: z.string(), signature: z.string() }))
    .min(1)
    .max(accessRulesLimits.proofs),
  /** The digest of the last response. The server waits for other rules. */
  digest: z.string(),
})
export type AccessRulesRequest = z.infer<typeof AccessRulesRequest>

/** The settings that decide who may call a service, and what it may call. */
export const ServiceRules = Self.pick({
  service: true,
  defaultAction: true,
  inboundPeers: true,
  inboundPartitions: true,
  consumerExports: true,
  peerLimits: true,
  imports: true,
})
export type ServiceRules = z.infer<typeof ServiceRules>

export const GatewayRules = Self.pick({ consumerExports: true, peerLimits: true })
export type GatewayRules = z.infer<typeof GatewayRules>

export const AccessRulesResponse = z.object({
  digest: z.string(),
  revision: z.number(),
  /** Absent if the digest is that of the request. `resources` are intentions, JWT providers, roots and, for a mesh gateway, guests. */
  rules: z.object({ services: z.array(ServiceRules), gateway: GatewayRules.optional(), resources: z.array(ResourceLine) }).optional(),
})
export type AccessRulesResponse = z.infer<typeof AccessRulesResponse>
