/**
 * Limits the connections of one sidecar in a process that runs several, and thereby its descriptors and buffers. Inbound and outbound
 * connections are counted separately.
 */
import type { Logger } from '../lib/log.ts'
import { CpuBudget } from './io/cpu-budget.ts'
import type { Self } from '../mesh/snapshot/snapshot.ts'
import type { Admit } from './sockets/listening-sockets.ts'
import { FailureLog } from './telemetry/failure-log.ts'
import type { ProxyMetrics } from './telemetry/metrics.ts'

export function connectionLimit(limit: number, metrics: ProxyMetrics, logger: Logger): Admit {
  const open = { inbound: 0, outbound: 0, expose: 0 }
  const clients = new CpuBudget()
  const failures = new FailureLog(logger)
  return (name, socket) => {
    const direction = name === 'public' ? 'inbound' : /^(?:expose|metrics)/.test(name) ? 'expose' : 'outbound'
    if (open[direction] < limit) {
      open[direction] += 1
      socket.once('close', () => (open[direction] -= 1))
      if (direction === 'outbound') clients.add(socket)
      return true
    }
    metrics.refused(direction, 'limit').count += 1
    failures.report('warn', '', `refused a connection: this service has ${limit} ${direction} connections; raise --max-connections`)
    return false
  }
}

/**
 * Caps MaxInboundConnections at `limit`. Counting sockets is not enough: a multiplexed session is one socket, but each of its calls uses a
 * connection to the app.
 */
export function withInboundLimit(self: Self, limit: number): Self {
  return { ...self, maxInboundConnections: Math.min(self.maxInboundConnections || limit, limit) }
}
