/**
 * The messages with which a client agent fetches token rules and the cluster's ACL mode from a server, to authorize requests to its own
 * API. A question lists the versions that the agent has, so that the answer has only what changed, and so that the server can block until
 * something does.
 */
import * as z from 'zod'
import { resources } from '../../mesh/acl/authorizer.ts'
import { aclModes } from '../../mesh/acl/settings.ts'

const policy = z.enum(['allow', 'deny'])

/** The cluster-wide ACL settings, which apply to every token. */
export const ClusterAcl = z.object({
  mode: z.enum(aclModes),
  defaultPolicy: policy,
  /** Applies to calls between services that no intention matches. */
  defaultIntentionPolicy: policy,
  /** True if a DNS server on loopback finds services without a token. Only diagnostics read it, so a change ends no long poll. */
  hasLoopbackDns: z.boolean().optional(),
})
export type ClusterAcl = z.infer<typeof ClusterAcl>

/** Maximum number of tokens in one question. */
export const maxTokensAsked = 128

export const TokenQuestion = z.object({
  /** The tokens to resolve. An empty secret is the anonymous token. The version is empty if the agent has no rules of the token yet. */
  tokens: z.array(z.object({ secret: z.string().max(256), version: z.string().max(256) })).max(maxTokensAsked),
  cluster: ClusterAcl.optional(),
  /** How long the server may wait for a change, if the agent has the current versions. */
  waitMs: z.number().int().min(0).max(600_000).default(0),
})
export type TokenQuestion = z.infer<typeof TokenQuestion>

export const TokenRules = z.object({
  version: z.string(),
  accessorId: z.string(),
  /** The rules of each policy and identity, with a key that changes when they do. For a refused token, the list and `version` are empty. */
  rules: z.array(z.object({ key: z.string(), text: z.string() })),
  /** RFC 3339. */
  expirationTime: z.string().optional(),
  /** Why requests with the token are refused. */
  refusal: z.string().optional(),
})
export type TokenRules = z.infer<typeof TokenRules>

export const TokenAnswer = z.object({
  cluster: ClusterAcl,
  /** The rules, in the order of the question; null for a token whose version is still current. */
  tokens: z.array(TokenRules.nullable()),
  /** The wall clock of the server. */
  nowMs: z.number().optional(),
})
export type TokenAnswer = z.infer<typeof TokenAnswer>

const text = z.string().max(1024)

/** Requests that a client agent denied, or would deny if ACLs were enforced, for the server's report. */
export const DeniedRequests = z.object({
  denials: z
    .array(
      z.object({
        accessorId: z.string().max(64),
        from: text,
        request: text,
        /** Absent if the token is unknown. */
        permission: z
          .object({
            resource: z.enum(resources),
            access: z.enum(['read', 'list', 'write']),
            name: text.optional(),
            of: z.enum(['all', 'any']).optional(),
          })
          .optional(),
        isDenied: z.boolean(),
        count: z.number().int().positive(),
      }),
    )
    .max(256),
})
export type DeniedRequests = z.infer<typeof DeniedRequests>
