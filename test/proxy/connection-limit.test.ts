// The connection limit of a sidecar that shares its process with others.
import { Socket } from 'node:net'
import t from 'tap'
import { silentLogger } from '../../src/lib/log.ts'
import type { Plan } from '../../src/mesh/plan/plan.ts'
import { connectionLimit } from '../../src/proxy/connection-limit.ts'
import { ProxyMetrics } from '../../src/proxy/telemetry/metrics.ts'

function admitted(listener: string, { peers = 0, ports = 0, isManaged = true }): number {
  const plan = { self: { inboundPeers: { length: peers }, isManaged }, upstreams: { size: ports } } as Plan
  const admit = connectionLimit(10, () => plan, new ProxyMetrics('sidecar'), silentLogger())
  return Array.from({ length: 100 }, () => admit(listener, new Socket())).filter(Boolean).length
}

t.test('the idle connections of partners do not use up the limit', async t => {
  t.equal(admitted('public', { ports: 5 }), 10, 'without peers, the limit applies')
  t.equal(admitted('public', { peers: 12 }), 58, 'each peer adds four inbound connections')
  t.equal(admitted('upstream db', { peers: 12, ports: 5 }), 30, 'each imported port adds four outbound connections')
  t.equal(admitted('upstream db', { ports: 5, isManaged: false }), 10, 'other upstreams add none')
})
