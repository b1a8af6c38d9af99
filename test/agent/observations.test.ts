// The record of callers is durable and bounded, and yields config entries on a cluster of hosts.
import t from 'tap'
import { observedLimits, type Observation } from '../../src/agent/operations/observed/observations.ts'
import { ProxyConfig } from '../../src/mesh/catalog/service.ts'
import { serviceId } from '../../src/mesh/names/spiffe.ts'
import { internalApi } from '../../src/wire/proxies/internal-api.ts'
import { against } from '../cli/harness.ts'
import { agentParts, agentWithHttp } from '../support/scenes/agent-parts.ts'

const call = (caller: string, isRefused = false): Observation => ({ kind: 'call', caller, isRefused, hasIntention: false, lastMs: 1 })

t.test('after a restart, suggest prints entries that config write accepts', async t => {
  const dir = t.testdir()
  const first = await agentWithHttp({ dir, grpc: false })
  const proxy = ProxyConfig.parse({ destinationServiceName: 'api' })
  const service = { kind: 'connect-proxy', service: 'api-sidecar-proxy', port: 20_000, proxy } as const
  await first.parts.catalog.register({ node: 'host', address: '127.0.0.1', service })
  for (const caller of ['web', 'banned']) {
    const body = JSON.stringify({ Caller: serviceId(first.parts.ca.trustDomain, 'dc1', caller) })
    await fetch(`${first.url}${internalApi.defaultCall('api-sidecar-proxy')}?proxy-node=host`, { method: 'PUT', body })
  }
  await first.close()
  const second = await agentWithHttp({ dir, grpc: false })
  try {
    const isthmus = against(second.url)
    await isthmus(['intention', 'create', '--deny', 'banned', 'api'])
    const { stdout } = await isthmus(['intention', 'suggest'])
    t.match(await isthmus(['config', 'write', '-'], stdout), { code: 0 })
    const { sources } = second.parts.tables.configEntry('service-intentions', 'api').value!
    t.strictSame(sources.map(each => `${each.name} ${each.action}`).sort(), ['banned deny', 'web allow'])
    t.match(await isthmus(['intention', 'suggest', '--namespace', 'shop']), { code: 1, stderr: /does not run on Kubernetes/ })
  } finally {
    await second.close()
  }
})

t.test("a peer's last call is written once a minute, and survives a restart", async t => {
  const dir = t.testdir()
  const first = await agentParts({ dir, grpc: false })
  const { observations } = first.parts
  const note = (lastMs: number) => observations.noteLastCalls('api', [{ peeringId: 'p', remote: 'web', isInbound: true, lastMs }])
  for (const lastMs of [1000, 61_000, 120_000, 0]) await note(lastMs)
  await observations.note('api', [call('local')])
  await first.close()
  const second = await agentParts({ dir, grpc: false })
  t.match(await second.parts.observations.list(), [{ lastCalls: [{ lastMs: 61_000 }] }])
  await second.close()
})

t.test('a repeated call writes nothing, and refused callers displace only each other', async t => {
  const agent = await agentParts({ grpc: false })
  t.teardown(() => agent.close())
  const { observations } = agent.parts
  const revision = async () => (await agent.store.get('observed/api'))!.modRevision
  await observations.note('api', [call('nightly')])
  const before = await revision()
  await observations.note('api', [{ ...call('nightly'), lastMs: 600_000 }])
  t.equal(await revision(), before, 'no write')
  await observations.note(
    'api',
    Array.from({ length: 2 * observedLimits.call }, (_, i) => call(`prober-${i}`, true)),
  )
  const [{ observations: stored } = { observations: [] }] = await observations.list()
  t.equal(stored.length, observedLimits.call + 1, 'the record is bounded')
  t.strictSame(stored.at(-1), call('nightly'), 'the accepted caller remains')
})
