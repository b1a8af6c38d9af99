/** The requests and responses of /v1/acl. */
import * as z from 'zod'
import type { AclToken, AclPolicy, AclRole, AuthMethod, BindingRule, TemplateVariables } from '../../mesh/acl/records.ts'
import type { AclMode } from '../../mesh/acl/settings.ts'
import type { DefaultPolicy } from '../../mesh/acl/compile-rules.ts'
import type { RecordJson } from './json.ts'

export const BootstrapRequest = z.object({ bootstrapSecret: z.string().default('') })

export const AgentToken = z.object({ token: z.string().default('') })

export const ModeRequest = z.object({ mode: z.string() })

export const LoginRequest = z.object({
  authMethod: z.string().default(''),
  bearerToken: z.string().default(''),
  meta: z.record(z.string(), z.string()).default({}),
})

/** The workload chooses and stores its token secret before it enrols, so that it can retry after a lost response. */
export const EnrolRequest = z.object({ joinSecret: z.string().max(256), secretId: z.uuid() })

export type TokenJson = RecordJson<typeof AclToken>
export type PolicyJson = RecordJson<typeof AclPolicy>
export type RoleJson = RecordJson<typeof AclRole>
export type AuthMethodJson = RecordJson<typeof AuthMethod>
export type BindingRuleJson = RecordJson<typeof BindingRule>
export type ListedPolicy = Omit<PolicyJson, 'Rules' | 'Datacenters'> & { Datacenters: string[] | null }

/** The members that `?expanded` adds to a token. */
export interface TokenExpansion {
  ExpandedPolicies: PolicyJson[] | null
  ExpandedRoles: RoleJson[] | null
  NamespaceDefaultPolicyIDs: null
  NamespaceDefaultRoleIDs: null
  AgentACLDefaultPolicy: string
  AgentACLDownPolicy: string
  ResolvedByAgent: string
}

export interface TemplateJson {
  TemplateName: string
  Schema: string
  Template: string
  Description: string
}

export interface AclModeJson {
  Mode: AclMode
  DefaultPolicy: DefaultPolicy
  DefaultIntentionPolicy: DefaultPolicy
  Bootstrapped: boolean
  HasManagementToken: boolean
}

export interface DenialJson {
  From: string
  Request: string
  Resource: string
  Access: string
  Name: string
  IsPrefix: boolean
  Count: number
  First: string
  Last: string
  /** Set for a proxy: unless it gets a token with `service:write`, its calls fail when this certificate expires. */
  CertificateUntil?: string
}

export interface AclReport extends Pick<AclModeJson, 'Mode' | 'DefaultPolicy'> {
  Tokens: { AccessorID: string; Description: string; Denials: DenialJson[]; Rules: string }[]
  CallsWithoutIntention: { Source: string; Destination: string; Last?: string }[]
}

export interface AclApi {
  'PUT /v1/acl/bootstrap': { request: typeof BootstrapRequest; response: TokenJson & { ID: string } }
  'GET /v1/acl/mode': { response: AclModeJson }
  'PUT /v1/acl/mode': { request: typeof ModeRequest; response: AclModeJson }
  'GET /v1/acl/report': { response: AclReport }
  'GET /v1/acl/tokens': { response: (TokenJson & { JoinedHost?: string })[] }
  'GET /v1/acl/tokens/expired-early': { response: TokenJson[] }
  'PUT /v1/acl/token': { request: typeof AclToken; response: TokenJson }
  'GET /v1/acl/token/self': { response: TokenJson }
  'GET /v1/acl/token/*': { response: TokenJson & Partial<TokenExpansion> }
  'PUT /v1/acl/token/*': { request: typeof AclToken; response: TokenJson }
  'DELETE /v1/acl/token/*': { response: boolean }
  'PUT /v1/acl/token/:id/clone': { request: typeof AclToken; response: TokenJson }
  'PUT /v1/acl/token/:id/reinstate': { response: TokenJson }
  'GET /v1/acl/policies': { response: ListedPolicy[] }
  'PUT /v1/acl/policy': { request: typeof AclPolicy; response: PolicyJson }
  'GET /v1/acl/policy/name/*': { response: PolicyJson }
  'GET /v1/acl/policy/*': { response: PolicyJson }
  'PUT /v1/acl/policy/*': { request: typeof AclPolicy; response: PolicyJson }
  'DELETE /v1/acl/policy/*': { response: boolean }
  'GET /v1/acl/roles': { response: RoleJson[] }
  'PUT /v1/acl/role': { request: typeof AclRole; response: RoleJson }
  'GET /v1/acl/role/name/*': { response: RoleJson }
  'GET /v1/acl/role/*': { response: RoleJson }
  'PUT /v1/acl/role/*': { request: typeof AclRole; response: RoleJson }
  'DELETE /v1/acl/role/*': { response: boolean }
  'GET /v1/acl/templated-policies': { response: Record<string, TemplateJson> }
  'GET /v1/acl/templated-policy/name/*': { response: TemplateJson }
  'POST /v1/acl/templated-policy/preview/*': { request: typeof TemplateVariables; response: PolicyJson }
  'GET /v1/acl/auth-methods': { response: Omit<AuthMethodJson, 'Config'>[] }
  'PUT /v1/acl/auth-method': { request: typeof AuthMethod; response: AuthMethodJson }
  'GET /v1/acl/auth-method/*': { response: AuthMethodJson }
  'PUT /v1/acl/auth-method/*': { request: typeof AuthMethod; response: AuthMethodJson }
  'DELETE /v1/acl/auth-method/*': { response: boolean }
  'GET /v1/acl/binding-rules': { response: BindingRuleJson[] }
  'PUT /v1/acl/binding-rule': { request: typeof BindingRule; response: BindingRuleJson }
  'GET /v1/acl/binding-rule/*': { response: BindingRuleJson }
  'PUT /v1/acl/binding-rule/*': { request: typeof BindingRule; response: BindingRuleJson }
  'DELETE /v1/acl/binding-rule/*': { response: boolean }
  'POST /v1/acl/login': { request: typeof LoginRequest; response: TokenJson }
  'POST /v1/acl/logout': { response: boolean }
  'POST /v1/acl/sign-in-link': { response: TokenJson }
  'POST /v1/acl/sign-in': { response: TokenJson }
  'POST /v1/acl/sign-out': { response: boolean }
  'POST /v1/acl/enrol': { request: typeof EnrolRequest; response: { AccessorID: string } }
  'GET /v1/acl/replication': { response: unknown }
  'GET /v1/acl/*': { response: never }
  'PUT /v1/acl/*': { response: never }
  'POST /v1/acl/*': { response: never }
  'DELETE /v1/acl/*': { response: never }
  'PUT /v1/agent/token/*': { request: typeof AgentToken; response: undefined }
  'POST /v1/internal/acl/authorize': { response: unknown }
}
