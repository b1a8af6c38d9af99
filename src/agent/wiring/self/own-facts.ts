/** Describes this agent: the facts that its API returns, and its node in the catalog. */
import { hostPort, isLoopbackHost } from '../../../lib/net/address.ts'
import type { Clock } from '../../../lib/clock.ts'
import { version } from '../../../lib/version.ts'
import type { Node } from '../../../mesh/catalog/node.ts'
import { defaultPartition } from '../../../mesh/names/partition-name.ts'
import type { AgentConfig } from '../../config/load.ts'
import { consulVersion, type AgentFacts } from '../../apis/http/parts.ts'

export function factsOf(config: AgentConfig, node: Node, grpcTlsPort: number | undefined, clock: Clock): AgentFacts {
  return {
    datacenter: config.datacenter,
    domain: config.domain.replace(/\.$/, ''),
    partition: defaultPartition,
    nodeName: node.node,
    nodeId: node.id,
    version,
    nodeMeta: config.nodeMeta,
    advertiseAddr: config.advertiseAddr,
    ...httpsFactsOf(config),
    ports: { grpcTls: grpcTlsPort },
    listeners: [...Object.values(config.listeners), ...Object.values(config.moreListeners).flat(), config.nodePort].flatMap(each =>
      each && 'host' in each ? { host: each.host, port: each.port } : [],
    ),
    isServer: config.join === undefined,
    connectEnabled: config.connect.enabled,
    peeringEnabled: config.peering.enabled,
    startedAt: new Date(clock.nowMs()).toISOString(),
    dev: config.dev,
    unenforcedKeys: config.unenforcedKeys,
  }
}

function httpsFactsOf(config: AgentConfig): Pick<AgentFacts, 'httpsAddress' | 'httpsNames'> {
  const { listeners, moreListeners, advertiseAddr } = config
  const all = [listeners.https, ...moreListeners.https].filter(each => each !== undefined && 'host' in each)
  const at = all.find(each => !isLoopbackHost(each.host)) ?? all[0]
  if (!at) return {}
  const host = at.host === '0.0.0.0' || at.host === '::' ? advertiseAddr : at.host
  // A loopback address never changes, and the names in an operator's own certificate are unknown.
  const hasNames = !isLoopbackHost(host) && !config.tls.https.pair
  return { httpsAddress: hostPort(host, at.port), ...(hasNames && { httpsNames: { DNS: config.nodeName, TLS: serverNameOf(config) } }) }
}

/** Returns the name that every server's HTTPS certificate from the cluster's CA has. */
export function serverNameOf({ datacenter, domain }: Pick<AgentConfig, 'datacenter' | 'domain'>): string {
  return `server.${datacenter}.${domain.replace(/\.$/, '')}`
}

/** The catalog entry of this agent's node. */
export function ownNode(config: AgentConfig, id: string): Node {
  const { advertiseAddr: lan, advertiseAddrWan: wan } = config
  return {
    id,
    node: config.nodeName,
    address: lan,
    datacenter: config.datacenter,
    taggedAddresses: {
      lan,
      ...(lan.includes(':') ? { lan_ipv6: lan } : { lan_ipv4: lan }),
      wan,
      ...(wan.includes(':') ? { wan_ipv6: wan } : { wan_ipv4: wan }),
      ...(config.advertiseAddrIpv4 && { lan_ipv4: config.advertiseAddrIpv4 }),
      ...(config.advertiseAddrIpv6 && { lan_ipv6: config.advertiseAddrIpv6 }),
      ...(config.advertiseAddrWanIpv4 && { wan_ipv4: config.advertiseAddrWanIpv4 }),
      ...(config.advertiseAddrWanIpv6 && { wan_ipv6: config.advertiseAddrWanIpv6 }),
      ...config.taggedAddresses,
    },
    meta: { 'consul-network-segment': '', 'consul-version': consulVersion, ...config.nodeMeta },
    ...(config.locality && { locality: config.locality }),
    createIndex: 0,
    modifyIndex: 0,
  }
}
