/** Metrics of the xDS streams. */
import { Gauge, type Registry } from '../../../lib/metrics.ts'

export interface EnvoyState {
  proxyId: string
  /** The proxy's partition; undefined for `default`. */
  partition(): string | undefined
  /** Number of resources that the Envoy has rejected, plus settings that cannot be used. */
  problems(): number
}

/** The open xDS streams. Each stream adds and removes itself. */
export type EnvoyMetrics = Set<EnvoyState>

export function envoyMetrics(registry: Registry): EnvoyMetrics {
  const streams: EnvoyMetrics = new Set()
  const open: Gauge = new Gauge({
    name: 'isthmus_xds_streams',
    help: 'Connected xDS clients.',
    registers: [registry],
    collect: () => open.set(streams.size),
  })
  const problems: Gauge = new Gauge({
    name: 'isthmus_xds_problems',
    help: 'Parts of its configuration that an Envoy has refused, and settings for it that cannot be used. The log of the agent names them.',
    labelNames: ['proxy', 'partition'],
    registers: [registry],
    collect() {
      problems.reset()
      for (const each of streams) {
        const partition = each.partition()
        if (each.problems() > 0) problems.set({ proxy: each.proxyId, ...(partition && { partition }) }, each.problems())
      }
    },
  })
  return streams
}
