// Only successful calls with peers are reported, rarely, and again after a failed report.
import t from 'tap'
import type { Plan } from '../../../src/mesh/plan/plan.ts'
import { PeerCalls } from '../../../src/proxy/control/peer-calls.ts'
import { takeSample } from '../../../src/proxy/control/traffic-sample.ts'
import { ProxyMetrics } from '../../../src/proxy/telemetry/metrics.ts'
import type { PeerCall } from '../../../src/wire/proxies/observed.ts'

t.test('reports follow the counters', async t => {
  const metrics = new ProxyMetrics('sidecar')
  const sent: PeerCall[] = []
  let isDown = true
  const calls = new PeerCalls(async each => (isDown ? Promise.reject(new Error('down')) : sent.push(...each)))
  let last = takeSample(metrics, 0)
  const sampleAt = (atMs: number) => calls.report(last, (last = takeSample(metrics, atMs)), { self: { kind: 'sidecar' } } as Plan)
  const usage = (service: string, peer = 'east') => metrics.callers.of('api', { service, peer })

  usage('web').byClass[2].count += 1
  usage('local', '').byClass[2].count += 1
  usage('denied').byClass[4].count += 1
  Object.assign(usage('refused'), { connections: 1, failedConnections: 1, receivedBytes: 10 })
  await t.rejects(sampleAt(5000))
  isDown = false
  await sampleAt(35_000)
  t.same(sent, [{ service: 'api', peer: 'east', remote: 'web', isInbound: true, ageMs: 35_000 }], 'the success is sent late, with its age')
  usage('web').byClass[2].count += 1
  await sampleAt(40_000)
  t.equal(sent.length, 1, 'the next call waits')
  for (const atMs of [65_000, 100_000]) await sampleAt(atMs)
  t.equal(sent.length, 2, 'and is then sent once')
})
