/**
 * Limits the connections of one sidecar in a process that runs several, and thereby its descriptors and buffers. Inbound and outbound
 * connections are counted separately.
 */
import type { Logger } from '../lib/log.ts'
import { CpuBudget } from './io/cpu-budget.ts'
import type { Plan } from '../mesh/plan/plan.ts'
import type { Self } from '../mesh/snapshot/snapshot.ts'
import { connectionsWithinDescriptors } from './quotas/descriptors.ts'
import type { Admit } from './sockets/listening-sockets.ts'
import { FailureLog } from './telemetry/failure-log.ts'
import type { ProxyMetrics } from './telemetry/metrics.ts'
import { minGatewayConnections } from './upstream/upstream-limits.ts'

/** Each peer and each imported port raises the limit by this much. On a small host, their idle connections would otherwise use it up. */
const idleConnections = minGatewayConnections

export function connectionLimit(limit: number, plan: () => Plan | undefined, metrics: ProxyMetrics, logger: Logger): Admit {
  const open = { inbound: 0, outbound: 0, expose: 0 }
  const maxIdle = connectionsWithinDescriptors() / 2
  const clients = new CpuBudget()
  const failures = new FailureLog(logger)
  return (name, socket) => {
    const direction = name === 'public' ? 'inbound' : /^(?:expose|metrics)/.test(name) ? 'expose' : 'outbound'
    if (open[direction] < limit + Math.min(partnersOf(direction, plan()) * idleConnections, maxIdle)) {
      open[direction] += 1
      socket.once('close', () => (open[direction] -= 1))
      if (direction === 'outbound') clients.add(socket)
      return true
    }
    metrics.refused(direction, 'limit').count += 1
    const advice = plan()?.self.isManaged ? 'use fewer, or add a second host' : 'raise --max-connections'
    failures.report('warn', '', `refused a connection: this service has ${open[direction]} ${direction} connections; ${advice}`)
    return false
  }
}

function partnersOf(direction: 'inbound' | 'outbound' | 'expose', plan: Plan | undefined): number {
  if (direction === 'inbound') return plan?.self.inboundPeers.length ?? 0
  return direction === 'outbound' && plan?.self.isManaged ? plan.upstreams.size : 0
}

/**
 * Caps MaxInboundConnections at `limit`. Counting sockets is not enough: a multiplexed session is one socket, but each of its calls uses a
 * connection to the app.
 */
export function withInboundLimit(self: Self, limit: number): Self {
  return { ...self, maxInboundConnections: Math.min(self.maxInboundConnections || limit, limit) }
}
