/** The data plane of a sidecar and of a gateway on a simulated host, with a fixed plan in place of an agent. */
import type { Server } from 'node:net'
import { silentLogger } from '../../../../src/lib/log.ts'
import { compile, resourceKey, type GatewayPlan, type SidecarPlan } from '../../../../src/mesh/plan/plan.ts'
import type { Resource } from '../../../../src/mesh/snapshot/snapshot.ts'
import { bindSidecar } from '../../../../src/proxy/control/binding.ts'
import { Gateway } from '../../../../src/proxy/gateway/gateway.ts'
import type { ProxyIdentity } from '../../../../src/proxy/identity/tls.ts'
import { Inbound } from '../../../../src/proxy/inbound/inbound.ts'
import { ConnectionRegistry } from '../../../../src/proxy/io/connection-set.ts'
import { TimerWheel, type Watched } from '../../../../src/proxy/io/timer-wheel.ts'
import { Outbound } from '../../../../src/proxy/outbound/outbound.ts'
import { PartnerLimits } from '../../../../src/proxy/quotas/partner-limits.ts'
import { QuotaCounters } from '../../../../src/proxy/quotas/quota-counters.ts'
import { Listener } from '../../../../src/proxy/sockets/listener.ts'
import { ListeningSockets } from '../../../../src/proxy/sockets/listening-sockets.ts'
import { ProxyMetrics } from '../../../../src/proxy/telemetry/metrics.ts'
import { Recorder } from '../../../../src/proxy/telemetry/recorder.ts'
import type { AgentStandIn } from '../../../support/agent-stand-in.ts'
import type { Network } from './network.ts'
import type { World } from './world.ts'

export type Snapshot = Parameters<AgentStandIn['tell']>[1]

/** Gives each host its own copy of the timer wheels that a process shares, so that one host can be paused. */
export function separateTimerWheels(world: World): void {
  const copies = new Map<unknown, Map<TimerWheel, TimerWheel>>()
  for (const method of ['add', 'delete']) {
    const original = Reflect.get(TimerWheel.prototype, method) as TimerWheel['add']
    world.replace(TimerWheel.prototype, method, function (this: TimerWheel, entry: Watched) {
      const own = copies.get(world.host) ?? new Map<TimerWheel, TimerWheel>()
      const copy = own.get(this) ?? new TimerWheel(this.clock, Reflect.get(this, 'tickMs') as number)
      copies.set(world.host, own.set(this, copy))
      original.call(copy, entry)
    })
  }
}

function partsOf(network: Network) {
  const [logger, metrics, sockets] = [silentLogger(), new ProxyMetrics('sidecar'), new ListeningSockets()]
  sockets.listen = async <S extends Server>(_name: string, at: { port: number }, make: () => S) => network.listen(at.port, make())
  const connections = new ConnectionRegistry(metrics.gauges.open)
  const quotas = { partners: new PartnerLimits(metrics), quotaCounters: new QuotaCounters() }
  return { logger, metrics, sockets, connections, recorder: new Recorder({ metrics, logger }), ...quotas }
}

function planOf(snapshot: Snapshot) {
  const resources = snapshot.map(([kind, name, value]) => ({ kind, name, version: '1', value }) as Resource)
  return compile(new Map(resources.map(each => [resourceKey(each), each])))
}

export function runSidecar(network: Network, snapshot: Snapshot, identity: ProxyIdentity): void {
  const parts = partsOf(network)
  const binding = bindSidecar(planOf(snapshot) as SidecarPlan, identity)
  const inbound = new Inbound({ ...parts, binding: () => binding, connections: parts.connections.group('inbound') })
  inbound.update(binding)
  const listener = new Listener({ ...parts, at: binding.plan.self.listen, purpose: 'public', onConnection: each => inbound.accept(each) })
  void Promise.all([listener.firstAttempt(), new Outbound(parts).update(binding)])
}

export function runGateway(network: Network, snapshot: Snapshot, identity: ProxyIdentity): Gateway {
  const gateway = new Gateway({ ...partsOf(network), guestCertificate: () => undefined })
  void gateway.update(planOf(snapshot) as GatewayPlan, () => {}, identity)
  return gateway
}
