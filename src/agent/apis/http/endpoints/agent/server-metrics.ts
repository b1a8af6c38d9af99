/** Metrics of a multi-server cluster, under the Consul names that operators already monitor. A single server has none of them. */
import { Gauge, type Registry } from '../../../../../lib/metrics.ts'
import { clusterHealth, type HealthParts } from '../operator/autopilot.ts'

/** Maps Prometheus names to the names in the JSON of `/v1/agent/metrics`. */
export const consulNames: Readonly<Record<string, string>> = {
  consul_autopilot_healthy: 'consul.autopilot.healthy',
  consul_autopilot_failure_tolerance: 'consul.autopilot.failure_tolerance',
  consul_raft_peers: 'consul.raft.peers',
  consul_server_isLeader: 'consul.server.isLeader',
}

export function serverMetrics(registry: Registry, parts: HealthParts, certificateSeconds?: () => number | undefined): Gauge[] {
  const { servers } = parts
  const registers = [registry]
  // Both autopilot gauges are collected at the same time, so they share one health query.
  let asked: Promise<{ isHealthy: boolean; failureTolerance: number }> | undefined
  const ask = () => {
    asked ??= clusterHealth(parts)
      // Report the cluster as unhealthy if the store does not answer.
      .catch(() => ({ isHealthy: false, failureTolerance: 0 }))
      .finally(() => (asked = undefined))
    return asked
  }
  return [
    new Gauge({
      name: 'consul_autopilot_healthy',
      help: '1 if all servers and all members of their store are healthy, else 0. Only with etcd.',
      registers,
      async collect() {
        this.set(Number((await ask()).isHealthy))
      },
    }),
    new Gauge({
      name: 'consul_autopilot_failure_tolerance',
      help: 'How many servers, or members of their store, can fail next without an outage.',
      registers,
      async collect() {
        this.set((await ask()).failureTolerance)
      },
    }),
    new Gauge({
      name: 'consul_raft_peers',
      help: 'Servers that share the store.',
      registers,
      collect() {
        this.set(servers.list().value.length)
      },
    }),
    new Gauge({
      name: 'consul_server_isLeader',
      help: '1 on the leader, else 0.',
      registers,
      collect() {
        this.set(Number(servers.isLeading))
      },
    }),
    new Gauge({
      name: 'isthmus_agent_store_silence_seconds',
      help: 'Time since the store last confirmed that this server knows every write. After 7 s the server refuses reads that may not be stale.',
      registers,
      collect() {
        this.set(servers.lagMs / 1000)
      },
    }),
    new Gauge({
      name: 'isthmus_agent_store_cert_expiry_seconds',
      help: 'Time until the certificate in store.etcd.cert_file expires; absent without one. It is not renewed automatically.',
      registers,
      collect() {
        const seconds = certificateSeconds?.()
        if (seconds === undefined) this.remove()
        else this.set(seconds)
      },
    }),
  ]
}
