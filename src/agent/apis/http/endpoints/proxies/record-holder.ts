/** Records the proxy of a snapshot stream as a holder of rules and of a token (agentless/holders.ts). */
import { anonymousAccessorId } from '../../../../../mesh/acl/authorizer.ts'
import { clientOnlyService } from '../../../../../mesh/catalog/client-only.ts'
import { podCheck } from '../../../../../mesh/catalog/kubernetes.ts'
import type { RefusedProxy } from '../../../../../wire/proxies/traffic-report.ts'
import { askedNode } from '../../asked-agent.ts'
import type { Call } from '../../route.ts'
import { isStillAllowed } from '../../while-allowed.ts'
import { nodeMark, tokenMark } from '../../../../identity/ca/revocation.ts'
import { relayedProcess } from '../../../../../wire/proxies/internal-api.ts'

/** When a client agent crashes, its streams close just before the server notices the loss of the agent. */
const agentLossMs = 200

/** The node that holds a proxy's credentials. A client-only sidecar may name any node, so its agent's node counts. */
function holdingNode(call: Call, { node, proxyId }: Pick<RefusedProxy, 'node' | 'proxyId'>): string {
  return clientOnlyService(proxyId) ? askedNode(call) : node
}

/** The accessor of the caller's token; empty without ACLs and without a token. */
function heldAccessor({ caller: { accessorId } }: Call): string {
  return accessorId === anonymousAccessorId ? '' : accessorId
}

/**
 * Returns the marks by which `evict` revokes a certificate that this request obtains. Without `proxy`, the certificate is cached for all
 * users of the token, so it names no node.
 */
export function marksOf(call: Call, proxy?: Pick<RefusedProxy, 'node' | 'proxyId'>): string {
  const accessorId = heldAccessor(call)
  return proxy || accessorId ? tokenMark(accessorId) + nodeMark(call.partition, proxy ? holdingNode(call, proxy) : '') : ''
}

/** Call the result when the stream has closed. */
export function recordHolder(call: Call, proxy: RefusedProxy, process: string, hasCache: boolean): (isClosedByClient: boolean) => void {
  const { agent, origin } = call
  // A pod's cache and token are deleted with the pod.
  if (call.unfiltered.checkOf(proxy.node, podCheck.checkId)) return () => {}
  const accessorId = heldAccessor(call)
  const { joinTokenId, authMethod } = agent.acl.tokens.read(accessorId).value ?? {}
  const facts = { ...proxy, node: holdingNode(call, proxy), accessorId, joinTokenId, authMethod }
  const follow = (more: object, identity?: string) => agent.holders.follow({ ...facts, ...more }, () => agent.ca.leafTtlMs, identity)
  const lasting = hasCache || facts.accessorId !== '' ? follow({ hasCache }) : undefined
  const address = origin.kind === 'tcp' ? origin.address : undefined
  // A process keeps its record when it reconnects to another server or with another token.
  const identity = process === '' || process === relayedProcess ? undefined : process
  const running = clientOnlyService(proxy.proxyId) ? follow({ hasCache, process, address }, identity) : undefined
  return isClosedByClient => {
    lasting?.close()
    running?.close()
    if (!running || !isStillAllowed(call)) return
    if (origin.kind === 'node') setTimeout(() => agent.roster.isAlive(origin.id) && running.remove(), agentLossMs).unref()
    else if (isClosedByClient) running.remove()
  }
}
