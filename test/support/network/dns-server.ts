// Starts the DNS server of an agent on a free loopback port, as agent.ts does.
import { startDnsServer, type DnsServer, type DnsServerOptions } from '../../../src/agent/mesh/dns/server.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import type { TestAgent } from '../scenes/agent-parts.ts'

export function dnsServerOf(agent: Pick<TestAgent, 'parts' | 'config'>): Promise<DnsServer> {
  return startDnsServer({ ...dnsOptionsOf(agent), address: '127.0.0.1', port: 0 })
}

export function dnsOptionsOf({ parts, config }: Pick<TestAgent, 'parts' | 'config'>): Omit<DnsServerOptions, 'address' | 'port'> {
  const { tables, metrics, peerings, queries, resolver, defaultToken } = parts
  return {
    tables,
    resolver,
    defaultToken,
    metrics,
    logger: silentLogger(),
    datacenter: config.datacenter,
    config,
    freshness: (peer, service) => peerings.freshness(peer, service),
    query: (asked, visibleTo) => queries.answer(asked, visibleTo),
  }
}
