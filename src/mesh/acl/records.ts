/**
 * Schemas of ACL tokens, policies, roles, auth methods and binding rules. They define the stored form and, through lib/shape.ts, the API's
 * form.
 */
import * as z from 'zod'
import { duration, withMeta } from '../../lib/shape.ts'

const indexes = { createIndex: z.number().default(0), modifyIndex: z.number().default(0) }

/** A reference to a policy or role. It is stored without the name, which may change. */
export const AclLink = z.object({ id: z.string().default(''), name: z.string().default('') })
export type AclLink = z.infer<typeof AclLink>

export const ServiceIdentity = z.object({ serviceName: z.string().default(''), datacenters: z.array(z.string()).optional() })
export type ServiceIdentity = z.infer<typeof ServiceIdentity>
export const NodeIdentity = z.object({ nodeName: z.string().default(''), datacenter: z.string().default('') })
export type NodeIdentity = z.infer<typeof NodeIdentity>

export const TemplateVariables = z.object({ name: z.string().default('') })
export const TemplatedPolicy = z.object({
  templateName: z.string().default(''),
  templateVariables: TemplateVariables.optional(),
  datacenters: z.array(z.string()).optional(),
})
export type TemplatedPolicy = z.infer<typeof TemplatedPolicy>

/** Fields that both tokens and roles have. */
const identities = {
  serviceIdentities: z.array(ServiceIdentity).optional(),
  nodeIdentities: z.array(NodeIdentity).optional(),
  templatedPolicies: z.array(TemplatedPolicy).optional(),
}
export interface Grants {
  policies?: AclLink[] | undefined
  serviceIdentities?: ServiceIdentity[] | undefined
  nodeIdentities?: NodeIdentity[] | undefined
  templatedPolicies?: TemplatedPolicy[] | undefined
}

export const AclToken = z.object({
  accessorId: z.string().default(''),
  secretId: z.string().default(''),
  description: z.string().default(''),
  policies: z.array(AclLink).optional(),
  roles: z.array(AclLink).optional(),
  ...identities,
  local: z.boolean().default(false),
  /** The auth method of the login that created the token. */
  authMethod: z.string().optional(),
  /** The client's attributes that the auth method verified at the login, such as its pod. */
  loginMeta: withMeta(z.record(z.string(), z.string()).optional(), { internal: true }),
  /** The join token with which the token was enrolled, and the joined host that it belongs to. */
  joinTokenId: withMeta(z.string().optional(), { internal: true }),
  joinedHost: withMeta(z.string().optional(), { internal: true }),
  /**
   * Set for a sign-in link or a session of the web UI, which has no permissions of its own. It identifies the token that made the link.
   * `createTime` tells that token from a later one with the same accessor.
   */
  signIn: withMeta(z.object({ accessorId: z.string(), createTime: z.string(), isLink: z.boolean() }).optional(), { internal: true }),
  /** Time at which the token expires, in RFC 3339. */
  expirationTime: z.string().optional(),
  /** Set in requests only; it is converted to `expirationTime`. */
  expirationTtlMs: duration('ExpirationTTL').optional(),
  createTime: z.string().default(''),
  hash: z.string().default(''),
  ...indexes,
})
export type AclToken = z.infer<typeof AclToken>

export const AclPolicy = z.object({
  id: z.string().default(''),
  name: z.string().default(''),
  description: z.string().default(''),
  rules: z.string().default(''),
  /** Datacenters in which the policy applies. Without any, it applies everywhere. */
  datacenters: z.array(z.string()).optional(),
  hash: z.string().default(''),
  ...indexes,
})
export type AclPolicy = z.infer<typeof AclPolicy>

export const AclRole = z.object({
  id: z.string().default(''),
  name: z.string().default(''),
  description: z.string().default(''),
  policies: z.array(AclLink).optional(),
  ...identities,
  hash: z.string().default(''),
  ...indexes,
})
export type AclRole = z.infer<typeof AclRole>

export const AuthMethod = z.object({
  name: z.string().default(''),
  type: z.string().default(''),
  displayName: z.string().optional(),
  description: z.string().optional(),
  maxTokenTtlMs: duration('MaxTokenTTL').optional(),
  tokenLocality: z.string().optional(),
  config: z.record(z.string(), z.unknown()).nullable().default(null),
  ...indexes,
})
export type AuthMethod = z.infer<typeof AuthMethod>

export const BindingRule = z.object({
  id: z.string().default(''),
  description: z.string().default(''),
  authMethod: z.string().default(''),
  selector: z.string().default(''),
  bindType: z.string().default(''),
  bindName: z.string().default(''),
  bindVars: TemplateVariables.optional(),
  ...indexes,
})
export type BindingRule = z.infer<typeof BindingRule>
