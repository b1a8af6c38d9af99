/** Metrics of the connection to a server. */
import type { Clock } from '../../../lib/clock.ts'
import { Gauge, type Registry } from '../../../lib/metrics.ts'
import type { ServerLink } from './server-link.ts'

export function measureLink(link: ServerLink, metrics: Registry, clock: Clock): void {
  const startedMs = clock.monotonicMs()
  void new Gauge({
    name: 'isthmus_agent_server_silence_seconds',
    help: 'Time since a server last answered this agent; 0 while it is connected to one.',
    registers: [metrics],
    aggregator: 'max',
    collect() {
      this.set(link.isUp ? 0 : (clock.monotonicMs() - (link.lastHeardMs ?? startedMs)) / 1000)
    },
  })
}
