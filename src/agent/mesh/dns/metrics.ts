/** Metrics of the DNS server. Label values are closed sets: queried names are never used as labels. */
import { Counter, Gauge, type Registry } from '../../../lib/metrics.ts'
import type { Transport } from './trim.ts'

const rcodeNames = ['NOERROR', 'FORMERR', 'SERVFAIL', 'NXDOMAIN', 'NOTIMP', 'REFUSED'] as const

export interface DnsMetrics {
  connections: Gauge
  /** Counts one message by the rcode of its reply, or as `ignored` without a reply. */
  count(transport: Transport, reply: Buffer | undefined): void
}

const known = new WeakMap<Registry, DnsMetrics>()

/** All DNS servers of an agent share one set of metrics. */
export function dnsMetrics(registry: Registry): DnsMetrics {
  const metrics = known.get(registry) ?? newMetrics(registry)
  known.set(registry, metrics)
  return metrics
}

function newMetrics(registry: Registry): DnsMetrics {
  // A plain counter for each rcode, for other rcodes, and for messages without a reply; copied into the metric when it is scraped.
  const labels = [...rcodeNames, 'other', 'ignored']
  const counts: Record<Transport, number[]> = { udp: labels.map(() => 0), tcp: labels.map(() => 0) }
  const counter: Counter<'transport' | 'rcode'> = new Counter({
    name: 'isthmus_dns_messages_total',
    help: 'DNS messages received, by the rcode of the reply ("ignored" when none was sent).',
    labelNames: ['transport', 'rcode'] as const,
    registers: [registry],
    collect() {
      counter.reset()
      for (const transport of ['udp', 'tcp'] as const) {
        labels.forEach((rcode, i) => counter.inc({ transport, rcode }, counts[transport][i]))
      }
    },
  })
  const connections = new Gauge({ name: 'isthmus_dns_tcp_connections', help: 'Open DNS connections over TCP.', registers: [registry] })
  return {
    connections,
    count(transport, reply) {
      const at = reply ? Math.min(reply[3]! & 0x0f, rcodeNames.length) : rcodeNames.length + 1
      counts[transport][at]! += 1
    },
  }
}
