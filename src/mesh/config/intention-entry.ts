/** Config entries of kind service-intentions: which services may call a service, and with which requests. */
import * as z from 'zod'
import { BlockCache } from '../../lib/collections/block-cache.ts'
import { indexes, PermissionHeader } from './entry-members.ts'
import { Quota } from './quotas.ts'

export const JwtRequirement = z.object({
  providers: z
    .array(
      z.object({
        name: z.string().default(''),
        verifyClaims: z.array(z.object({ path: z.array(z.string()), value: z.string() })).optional(),
      }),
    )
    .default([]),
})
export type JwtRequirement = z.infer<typeof JwtRequirement>

export const Permission = z.object({
  action: z.string().default(''),
  http: z
    .object({
      pathExact: z.string().optional(),
      pathPrefix: z.string().optional(),
      pathRegex: z.string().optional(),
      header: z.array(PermissionHeader).optional(),
      methods: z.array(z.string()).optional(),
    })
    .optional(),
  jwt: JwtRequirement.optional(),
})
export type Permission = z.infer<typeof Permission>

export const IntentionSource = z.object({
  name: z.string().default(''),
  /** Local name of the peer that the source belongs to; absent for the local cluster. */
  peer: z.string().optional(),
  /** Admin partition of the source in the local cluster; absent if it is the entry's partition. */
  partition: z.string().optional(),
  action: z.string().optional(),
  permissions: z.array(Permission).optional(),
  precedence: z.number().int().default(0),
  type: z.string().default('consul'),
  description: z.string().optional(),
  /**
   * Time from which this caller of a peer is denied, in RFC 3339. On a source that denies, it has no effect, and is only stored for when
   * the source is changed to allow.
   */
  expiresAt: z.string().optional(),
  /** Quota that all callers matching this source have in common. */
  limits: Quota.optional(),
  /** The legacy fields are set by the intention API's POST, which gives each intention an ID. */
  legacyId: z.string().optional(),
  legacyMeta: z.record(z.string(), z.string()).optional(),
  legacyCreateTime: z.string().optional(),
  legacyUpdateTime: z.string().optional(),
  /** Stands for a source of each member. Only written entries have it (sharing/group-expansion.ts). */
  samenessGroup: z.string().optional(),
})
export type IntentionSource = z.infer<typeof IntentionSource>

export function expiryMsOf({ expiresAt }: IntentionSource): number {
  return expiresAt ? Date.parse(expiresAt) : Infinity
}

export const ServiceIntentions = z.object({
  kind: z.literal('service-intentions'),
  name: z.string().default(''),
  sources: z.array(IntentionSource).default([]),
  jwt: JwtRequirement.optional(),
  ...indexes,
})
export type ServiceIntentions = z.infer<typeof ServiceIntentions>

interface Requiring {
  jwt?: JwtRequirement | undefined
  permissions?: Permission[] | undefined
}

const namedProviders = ({ jwt, permissions = [] }: Requiring): string[] => [
  ...(jwt?.providers.map(each => each.name) ?? []),
  ...permissions.flatMap(namedProviders),
]
const providersOfBlocks = new BlockCache((sources: Requiring[]) => sources.flatMap(namedProviders))

/** True if nothing is left of an entry. One that requires a JWT outlives its last source, or the next caller would need no JWT. */
export function isEmptyIntentions({ jwt, sources }: { jwt?: JwtRequirement | undefined; sources: readonly unknown[] }): boolean {
  return sources.length === 0 && !jwt?.providers?.length
}

/** Names of the JWT providers that an entry, or the intentions in a snapshot, refer to. There are no duplicates. */
export function providersOf({ jwt, sources }: { jwt?: JwtRequirement | undefined; sources: readonly Requiring[] }): string[] {
  return [...new Set([...namedProviders({ jwt }), ...providersOfBlocks.of(sources).flat()])]
}
