// Proxies confirm a change at the server that has their stream, and the server that made the change collects the results.
import { randomUUID } from 'node:crypto'
import t from 'tap'
import { proxyNodeLimits } from '../../../../src/agent/nodes/agentless/proxy-nodes.ts'
import { confirmationLimits, Confirmations } from '../../../../src/agent/mesh/traffic/confirmations.ts'
import { silentLogger, startSidecar } from '../../../../src/index.ts'
import { accessHeader, readAccessHeader } from '../../../../src/wire/sharing/access-report.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { freePorts } from '../../../support/free-ports.ts'
import { severalServers } from '../../../support/scenes/several-servers.ts'
import { until, within } from '../../../support/until.ts'

const proxy = {
  node: 'n',
  proxyId: 'api-sidecar-proxy',
  service: 'api',
  kind: 'sidecar',
  accessorId: '',
  process: 'p',
  nodeId: '',
  isEnvoy: false,
} as const
const put = (url: string, path: string, body?: object) => fetch(`${url}/v1/${path}`, { method: 'PUT', body: JSON.stringify(body) })

async function deny(url: string, caller: string) {
  const { headers } = await put(url, 'config', { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: caller, Action: 'deny' }] })
  return readAccessHeader(headers.get(accessHeader) ?? '')
}

function scene() {
  const state = { revision: 5, nowMs: 0 }
  const confirmations = new Confirmations(state, () => state.nowMs)
  const poll = (revision = state.revision) =>
    confirmations.poll({ revision, services: ['API'], meshGateways: false }).map(each => each.state)
  return { state, confirmations, poll, follow: () => confirmations.follow(proxy, () => {}) }
}

t.test('only the answer to an ask that covers the change counts', async t => {
  const { state, confirmations, poll, follow } = scene()
  const stream = follow()
  t.strictSame(poll(), ['pending'])
  const earlier = stream.ask()!
  state.revision = 6
  poll()
  confirmations.answer(earlier)
  t.strictSame(poll(), ['pending'], 'not that to an earlier one')
  confirmations.answer(earlier.replace(/\d+$/, '99'))
  t.strictSame(poll(), ['pending'], 'nor an invented revision')
  confirmations.answer(stream.ask()!)
  t.strictSame(poll(), ['confirmed'])
  t.equal(stream.ask(), undefined, 'it is not asked again')
})

t.test('a server that has not seen the change does not ask yet', async t => {
  const { poll, follow } = scene()
  const stream = follow()
  t.strictSame(poll(6), ['pending'], 'the proxy is pending')
  t.equal(stream.ask(), undefined, 'no confirmation is requested')
})

t.test('a silent proxy is overdue, but not while the server is busy with other answers', async t => {
  const { state, confirmations, poll, follow } = scene()
  const [, busy] = [follow(), follow()]
  poll()
  state.nowMs = confirmationLimits.overdueMs + 1
  confirmations.answer(busy.ask()!)
  t.strictSame(poll(), ['pending', 'confirmed'])
  state.nowMs += confirmationLimits.quietMs
  t.strictSame(poll(), ['overdue', 'confirmed'])
})

t.test('a proxy that sends no confirmations is named, and not awaited', async t => {
  const { confirmations, poll } = scene()
  confirmations.follow(proxy, undefined)
  t.strictSame(poll(), ['unable'])
})

t.test('a change at one server is confirmed by the proxy of another', async t => {
  const cluster = await severalServers({ lateMs: 50 })
  t.teardown(() => cluster.close())
  const [one, two] = [await cluster.start('one'), await cluster.start('two')]
  const [Port] = await freePorts(1)
  await put(two.url, 'agent/service/register', { Name: 'api', Port: 9, Connect: { SidecarService: { Port } } })
  const sidecar = await startSidecar({ agent: { url: two.url }, proxyId: proxy.proxyId, logger: silentLogger() })
  t.teardown(() => sidecar.close())
  await within('the sidecar follows its server', sidecar.serving())
  for (const server of [one, two])
    t.has(await deny(server.url, randomUUID()), { IsEnforced: true, Confirmed: 1, Unconfirmed: { length: 0 } })
})

t.test('a proxy that was cut off is named after its node was removed, until the operator dismisses it', async t => {
  const clock = new FakeClock()
  const agent = await agentWithHttp({ clock })
  t.teardown(() => agent.close())
  const Services = [{ Kind: 'connect-proxy', ID: 'p', Service: 'api-sidecar-proxy', Port: 1, Proxy: { DestinationServiceName: 'api' } }]
  await put(agent.url, 'internal/isthmus/proxy-node/api--far', { ID: randomUUID(), Address: '127.0.0.1', Services })
  t.match(await deny(agent.url, 'a'), { IsEnforced: false, Unconfirmed: [{ Text: /api on api--far has no connection/ }] })
  await until('its node is removed', async () => {
    await clock.advance(proxyNodeLimits.removeMs / 10)
    return agent.parts.tables.node('api--far').value === undefined
  })
  t.match(await deny(agent.url, 'b'), { IsEnforced: false, Unconfirmed: [{ Advice: /force-leave --prune api--far/ }] })
  t.match(await fetch(`${agent.url}/v1/isthmus/traffic`).then(each => each.text()), 'api on api--far went silent', 'check names it, too')
  await put(agent.url, 'agent/force-leave/api--far?prune')
  t.has(await deny(agent.url, 'c'), { IsEnforced: true, Unconfirmed: { length: 0 } })
})

t.test('a change of an edge gateway or of its route names the gateway that has not applied it', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const write = async (entry: object) => readAccessHeader((await put(agent.url, 'config', entry)).headers.get(accessHeader) ?? '')
  const Services = ['ingress', 'api'].map(kind => ({ Kind: `${kind}-gateway`, ID: kind, Service: `${kind}-edge`, Port: 1 }))
  await put(agent.url, 'internal/isthmus/proxy-node/far', { ID: randomUUID(), Address: '127.0.0.1', Services })
  const ingress = (Name: string) => ({ Kind: 'ingress-gateway', Name: 'ingress-edge', Listeners: [{ Port: 8080, Services: [{ Name }] }] })
  await write(ingress('db'))
  t.match(await write(ingress('cache')), { IsEnforced: false, Unconfirmed: [{ Text: /ingress-edge on far/ }] }, 'a listener')
  await write({ Kind: 'api-gateway', Name: 'api-edge', Listeners: [{ Name: 'tcp', Port: 8081, Protocol: 'tcp' }] })
  const route = { Kind: 'tcp-route', Name: 'db', Parents: [{ Name: 'api-edge' }], Services: [{ Name: 'db' }] }
  await write(route)
  t.match(await write({ ...route, Parents: [] }), { IsEnforced: false, Unconfirmed: [{ Text: /api-edge on far/ }] }, 'a detached route')
})
