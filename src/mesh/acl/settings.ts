/** The effective ACL settings of an agent. */
import type { DefaultPolicy } from './compile-rules.ts'

/**
 * `off`: every request may do everything. `report`: the same, and what `enforce` would deny is recorded. The endpoints of access control lists
 * themselves need their permissions in both other modes.
 */
export const aclModes = ['off', 'report', 'enforce'] as const
export type AclMode = (typeof aclModes)[number]

/**
 * What an agent that is not a server does with a request while no server answers. `extend-cache`: known tokens keep their permissions. `async-cache`:
 * the same, and requests never wait until a known token is confirmed. `deny`: refuses it. `allow`: lets it do everything.
 */
export const downPolicies = ['extend-cache', 'async-cache', 'deny', 'allow'] as const
export type DownPolicy = (typeof downPolicies)[number]

/** How long tokens are extended at most. After that long without its agent, a node is removed from the catalog. */
export const maxExtendedMs = 72 * 3_600_000

export interface AclSettings {
  /** Sets the mode of a new cluster: `enforce` if true, else `off`. Undefined if it is not configured. */
  enabled: boolean | undefined
  /** Applies where no rule matches. Undefined if it is not configured: then the cluster keeps its present one. */
  defaultPolicy: DefaultPolicy | undefined
  /** Listing keys needs `list` for their prefix. */
  enableKeyListPolicy: boolean
  /** How long a server's word about a token counts, and what does while none answers. To a server that is cut off from the store, only `deny` matters. */
  remote: { ttlMs: number; downPolicy: DownPolicy }
  /** Tokens of the agent itself, by their keys in a configuration file. */
  tokens: Partial<Record<AgentTokenName, string>> & { initialManagement?: string }
  /** Whether tokens that are set over the API are kept for the next start. */
  enableTokenPersistence: boolean
}

/** Those that can be set while the agent runs. */
export type AgentTokenName = 'default' | 'agent' | 'agentRecovery' | 'replication' | 'dns' | 'configFileServiceRegistration'

/** Whether a known token keeps its permissions while no server answers. */
export function extendsTokens(policy: DownPolicy): boolean {
  return policy === 'extend-cache' || policy === 'async-cache'
}
