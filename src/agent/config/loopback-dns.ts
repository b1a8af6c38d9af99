/**
 * Decides from an agent's configuration whether DNS may find services without a token. The cluster must also have been created with that
 * default (wiring/data/cluster-security.ts).
 */
import { isLoopbackHost } from '../../lib/net/address.ts'
import { isHostOfUp } from '../../mesh/catalog/single-host.ts'
import type { AgentConfig } from './resolve.ts'

/** A configuration with an `acl` block keeps Consul's meaning, in which DNS without a token is anonymous. */
function isAllowed({ loopbackDns, hasAclBlock }: AgentConfig): boolean {
  return loopbackDns && !hasAclBlock
}

/** Whether a server grants loopback DNS, to itself and to its client agents. */
export function grantsLoopbackDns(config: AgentConfig): boolean {
  return config.secure === true && isAllowed(config)
}

/** Whether this agent asks for loopback DNS. The source of a query is never considered, because a forwarder on this host hides it. */
export function usesLoopbackDns(config: AgentConfig): boolean {
  const { dns } = config.listeners
  if (!dns || !isAllowed(config) || isHostOfUp(config.nodeMeta)) return false
  return [dns, ...config.moreListeners.dns].every(({ host }) => isLoopbackHost(host))
}
