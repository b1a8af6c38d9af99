/** The effective ACL settings of an agent. */
import type { DefaultPolicy } from './compile-rules.ts'

/**
 * In the mode `off`, every request is allowed. `report` also allows every request, but records what `enforce` would deny. The ACL endpoints
 * themselves require their permissions in both `report` and `enforce`.
 */
export const aclModes = ['off', 'report', 'enforce'] as const
export type AclMode = (typeof aclModes)[number]

/**
 * How an agent that is not a server authorizes requests while no server responds:
 * - `extend-cache`: cached tokens keep their permissions.
 * - `async-cache`: like `extend-cache`, and a request never waits for a cached token to be confirmed.
 * - `deny`: the request is refused.
 * - `allow`: the request may do everything.
 */
export const downPolicies = ['extend-cache', 'async-cache', 'deny', 'allow'] as const
export type DownPolicy = (typeof downPolicies)[number]

/**
 * Longest time for which a cached token stays in use while no server responds. A node whose agent has been out of contact for that long is
 * removed from the catalog.
 */
export const maxExtendedMs = 72 * 3_600_000

export interface AclSettings {
  /** Sets the mode of a new cluster: `enforce` if true, else `off`. Undefined if it is not configured. */
  enabled: boolean | undefined
  /** The policy that applies where no rule matches. If it is not configured, the cluster keeps its current one. */
  defaultPolicy: DefaultPolicy | undefined
  /** If true, listing KV keys needs the `list` permission for their prefix. */
  enableKeyListPolicy: boolean
  /**
   * `ttlMs` is how long a token is cached after a server has resolved it. `downPolicy` applies while no server responds. On a server that
   * is cut off from the store, only the down policy `deny` has an effect.
   */
  remote: { ttlMs: number; downPolicy: DownPolicy }
  /** Tokens of the agent itself, by their keys in a configuration file. */
  tokens: Partial<Record<AgentTokenName, string>> & { initialManagement?: string }
  /** Whether tokens that are set over the API are kept for the next start. */
  enableTokenPersistence: boolean
}

/** The agent's tokens that can be set while it runs. */
export type AgentTokenName = 'default' | 'agent' | 'agentRecovery' | 'replication' | 'dns' | 'configFileServiceRegistration'

/** Whether a known token keeps its permissions while no server answers. */
export function extendsTokens(policy: DownPolicy): boolean {
  return policy === 'extend-cache' || policy === 'async-cache'
}
