/**
 * The part of access control that the HTTP API of every agent needs. A server's `AccessControl` adds the tokens and policies of the
 * cluster. A client agent follows the mode and the default policies of the cluster.
 */
import type { DefaultPolicy } from '../../../mesh/acl/compile-rules.ts'
import type { AclMode, AclSettings } from '../../../mesh/acl/settings.ts'
import type { Denials } from './denials.ts'

export interface AgentAccess {
  readonly mode: AclMode
  /** The policy that applies where no rule matches. The API reports it to clients. */
  readonly defaultPolicy: DefaultPolicy
  /** The policy for calls between services that no intention matches. */
  readonly defaultIntentionPolicy: DefaultPolicy
  /** True if the cluster lets a DNS server on loopback find services without a token. */
  readonly hasLoopbackDns: boolean
  readonly settings: AclSettings
  readonly denials: Denials
  /** Replaces one of the agent's own tokens. `name` is the token's name in the HTTP API. */
  setAgentToken(name: string, secret: string): void
}
