// Each way in which calls or writes fail is a problem of the traffic summary, with its cause. Real proxies and agents, in this process.
import { connect, createServer, type AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import type { StoreLayer } from '../../../../src/agent/state/store/store-layer.ts'
import { refusalLimits, RefusedProxies } from '../../../../src/agent/mesh/traffic/refused-proxies.ts'
import { serverProblems } from '../../../../src/agent/operations/diagnostics/server-problems.ts'
import { WriteFailures } from '../../../../src/agent/mesh/traffic/write-failures.ts'
import { doubtForeignAnswer } from '../../../../src/cli/commands/diagnostics/why/probe.ts'
import { Closing } from '../../../../src/lib/closing.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { decode } from '../../../../src/lib/shape.ts'
import { denyAllAuthorizer, managementAuthorizer } from '../../../../src/mesh/acl/authorizer.ts'
import type { NodeService } from '../../../../src/mesh/catalog/service.ts'
import { problemsOfCall } from '../../../../src/mesh/diagnostics/problem-kinds.ts'
import { TrafficSummary } from '../../../../src/mesh/diagnostics/traffic-summary.ts'
import { startGateway, startSidecar } from '../../../../src/index.ts'
import { proxyKey, trafficWindowMs } from '../../../../src/wire/proxies/traffic-report.ts'
import { agentWithHttp, type AgentPartsOptions } from '../../../support/scenes/agent-parts.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { freePorts } from '../../../support/free-ports.ts'
import { call, until } from '../../../support/processes.ts'
import { authorizerOf, root, withTokens } from '../../../support/test-tokens.ts'

const logger = silentLogger()

function keeper(t: Test) {
  const closing = new Closing()
  t.teardown(() => closing.close())
  return <T extends { close(): unknown }>(part: T) => closing.keep(part, async each => void (await each.close()))
}

async function startCluster(keep: ReturnType<typeof keeper>, options: AgentPartsOptions) {
  const agent = keep(await agentWithHttp(options))
  const api = (method: string, path: string, body?: unknown) =>
    call(agent.server.port, path, { method, body, headers: { 'X-Consul-Token': root } })
  const summary = async () => {
    const decoded = decode(TrafficSummary, (await api('GET', '/v1/isthmus/traffic')).json)
    if (!decoded.ok) throw new Error(JSON.stringify(decoded.issues))
    return decoded.value
  }
  /** Repeats `act` until a problem matches each pattern, and returns all problems as lines. */
  const shows = (patterns: RegExp[], act?: () => unknown) =>
    until(
      'the problems',
      async () => {
        await act?.()
        const lines = (await summary()).problems.map(({ kind, text, advice }) => `${kind}: ${text} ${advice}`).join('\n')
        const missing = patterns.filter(each => !each.test(lines))
        if (missing.length > 0) throw new Error(`${missing.join(', ')} not in\n${lines}`)
        return lines
      },
      60_000,
      200,
    )
  return { ...agent, api, summary, shows }
}

/** Sends a line and waits for the other end to close. */
function send(port: number): Promise<unknown> {
  const socket = connect(port, '127.0.0.1').on('error', () => {})
  socket.resume().write('hello\n')
  return new Promise(resolve => socket.once('close', resolve))
}

t.test('calls across a peering', async t => {
  const keep = keeper(t)
  const [east, west] = [await startCluster(keep, { datacenter: 'east' }), await startCluster(keep, { datacenter: 'west' })]
  const { PeeringToken } = (await west.api('POST', '/v1/peering/token', { PeerName: 'east' })).json as { PeeringToken: string }
  await east.api('POST', '/v1/peering/establish', { PeerName: 'west', PeeringToken })
  const ports = await freePorts(16)
  const port = () => ports.pop()!
  const [gatewayPort, nothing] = [port(), port()]
  const taken = keep(createServer().listen(0, '127.0.0.1'))
  const passing = { Checks: [{ TTL: '1h', Status: 'passing', Name: 'up' }] }
  const start = async (at: typeof east, Name: string, Upstreams: object[] = []) => {
    const SidecarService = { Port: port(), ...passing, Proxy: { Upstreams } }
    await at.api('PUT', '/v1/agent/service/register', { Name, Port: nothing, Connect: { SidecarService } })
    keep(await startSidecar({ proxyId: `${Name}-sidecar-proxy`, agent: { url: at.url }, cacheDir: '', logger }))
  }
  const write = (entry: object) => west.api('PUT', '/v1/config', entry)
  const allow = (Name: string, how: object) => write({ Kind: 'service-intentions', Name, Sources: [{ Name: 'web', Peer: 'east', ...how }] })
  await write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await allow('api', { Permissions: [{ Action: 'allow', HTTP: { Methods: ['PUT'] } }] })
  await allow('queue', { Action: 'allow' })
  const exported = ['api', 'db', 'queue', 'plain']
  await write({ Kind: 'exported-services', Name: 'default', Services: exported.map(Name => ({ Name, Consumers: [{ Peer: 'east' }] })) })
  await west.api('PUT', '/v1/agent/service/register', { Name: 'gateway', Kind: 'mesh-gateway', Address: '127.0.0.1', Port: gatewayPort })
  const gateway = keep(await startGateway({ proxyId: 'gateway', agent: { url: west.url }, cacheDir: '', logger }))
  for (const name of ['api', 'db', 'queue']) await start(west, name)
  await west.api('PUT', '/v1/agent/service/register', { Name: 'plain', Port: nothing })
  const local = Object.fromEntries([...exported, 'private', 'far', 'absent', 'front', 'back', 'cache'].map(name => [name, port()]))
  const peerOf: Record<string, string> = { far: 'north', absent: '', front: '', back: '', cache: '' }
  await east.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  for (const entry of [
    { Kind: 'service-defaults', Name: 'absent', Protocol: 'tcp' },
    { Kind: 'service-resolver', Name: 'front', Failover: { '*': { Targets: [{ Service: 'api', Peer: 'west' }] } } },
    { Kind: 'service-resolver', Name: 'hidden', Redirect: { Service: 'private', Peer: 'west' } },
    { Kind: 'service-splitter', Name: 'back', Splits: ['front', 'hidden'].map(Service => ({ Service, Weight: 50 })) },
  ])
    await east.api('PUT', '/v1/config', entry)
  await start(east, 'web', [
    ...Object.entries(local).map(([name, LocalBindPort]) => ({
      DestinationName: name,
      DestinationPeer: peerOf[name] ?? 'west',
      LocalBindPort,
    })),
    { DestinationName: 'other', LocalBindPort: (taken.address() as AddressInfo).port },
  ])
  const callAll = () =>
    Promise.allSettled([
      ...['api', 'front', 'back'].map(name => call(local[name]!, '/')),
      ...['db', 'queue', 'absent', 'cache'].map(name => send(local[name]!)),
    ])

  const atCaller = [
    /^upstream-closed: web has no port for its upstream private@west: west does not export private to this cluster/m,
    /^upstream-closed: .* plain@west: plain has no sidecar in west/m,
    /^upstream-closed: .* far@north: there is no peering north/m,
    /^upstream-closed: .* other: its sidecar cannot bind the port/m,
    /^upstream-refusing: Connections from web to db@west are closed without a response/m,
    /^upstream-refusing: 100% of the calls from web to front are denied at api@west, by the intentions of peer west/m,
    /^upstream-failover: Calls from web to front have failed over to api@west/m,
    /^upstream-failing: .* from web to back fail at private@west: west does not export the service/m,
    /^upstream-failing: 100% of the connections from web to absent fail: the service has no instance in the mesh/m,
    /^upstream-failing: 100% of the connections from web to cache fail: the caller does not speak the protocol .* Protocol = "tcp"/m,
  ]
  t.ok(await east.shows(atCaller, callAll))
  const ofTakenPort = problemsOfCall((await east.summary()).problems, { source: 'web', destination: 'other' })
  t.match(ofTakenPort, [{ text: /cannot bind the port/ }], '`why` is told of a port that another program has')
  const live = { sent: 'GET /', outcome: 'answered with 200', verdict: 'allow' as const, agrees: true, differs: '', endpoints: [] }
  t.match(doubtForeignAnswer(live, ofTakenPort), { verdict: 'unknown', agrees: false }, 'and does not count its answer as a success')
  const { upstreams } = (await east.summary()).services.find(each => each.service === 'web')!
  t.ok(upstreams.find(each => each.service === 'cache')!.failedConnections > 0, 'its row shows the failures')
  const atServer = [
    /^calls-denied: Calls from web@east to api are denied: no permission of their intention matches them/m,
    /^intention-missing: Calls from web@east to db are denied/m,
    /^app-failing: queue fails \d+% of its connections: its sidecar cannot connect to the app \(app-unreachable, ECONNREFUSED\)/m,
  ]
  t.ok(await west.shows(atServer, callAll))

  // It has no check, so it counts as healthy, like a gateway behind a firewall.
  await gateway.close()
  const unreached = `fail: the mesh gateway cannot be reached \\(gateway-unreachable, 127.0.0.1:${gatewayPort}: ECONNREFUSED\\)\\. Check that it runs`
  t.ok(
    await east.shows([RegExp(`calls from web to api@west ${unreached}`), RegExp(`connections from web to db@west ${unreached}`)], callAll),
  )

  await west.api('DELETE', '/v1/config/exported-services/default')
  t.notMatch(await east.shows([/its upstream api@west: west withdrew the share/]), /gateway-down/)
  t.match(
    (await east.api('GET', '/v1/agent/metrics?format=prometheus')).text,
    'isthmus_mesh_closed_upstreams{peer="west",component="agent"} 5',
  )

  // Before the first heartbeat, or after it: the end of the stream is no message.
  await west.close()
  await east.shows([/Peer west is not connected/])
  const { lastHeartbeat } = east.parts.peerings.list().value[0]!.streamStatus
  t.equal((await east.summary()).peers[0]!.silentSeconds === null, lastHeartbeat === null)
})

t.test('a proxy whose token is refused stays a problem, also after its node is removed', async t => {
  const keep = keeper(t)
  const cluster = await startCluster(keep, {})
  const tokens = withTokens(cluster)
  await tokens.set('of-api', 'service_prefix "api" { policy = "write" }')
  const [Port] = await freePorts(1)
  const Service = { Kind: 'connect-proxy', Service: 'api-proxy', Port, Proxy: { DestinationServiceName: 'api', LocalServicePort: 9 } }
  await cluster.api('PUT', '/v1/catalog/register', { Node: 'n1', Address: '127.0.0.1', Service })
  keep(await startSidecar({ proxyId: 'api-proxy', agent: { url: cluster.url, token: 'of-api', node: 'n1' }, cacheDir: '', logger }))
  await call(cluster.server.port, '/v1/internal/isthmus/snapshot/api-proxy?proxy-node=n1')
  t.same((await cluster.summary()).problems, [], 'not by the request of another client')

  await tokens.revoke('of-api')
  const refused = /^token-refused: The sidecar of api on n1 runs, but its token is refused.* service:write for api\./m
  await cluster.shows([refused])
  await cluster.api('PUT', '/v1/catalog/deregister', { Node: 'n1' })
  cluster.parts.traffic.reports.noteCertificate(proxyKey('n1', 'api-proxy'), Date.now() - 60_000)
  t.notMatch(await cluster.shows([refused, /certificate of the sidecar of api on n1 expired/]), /proxy-down|proxy-detached/)
})

t.test('a sidecar whose agent does not answer is not called down: it may still serve', async t => {
  const cluster = await startCluster(keeper(t), {})
  const Service = { Kind: 'connect-proxy', Service: 'api-proxy', Port: 9, Proxy: { DestinationServiceName: 'api', LocalServicePort: 9 } }
  const Check = { CheckID: 'serfHealth', Name: 'Serf Health Status', Status: 'critical' }
  await cluster.api('PUT', '/v1/catalog/register', { Node: 'n1', Address: '127.0.0.1', Service, Check })
  t.notMatch(await cluster.shows([/^agent-lost: The agent on n1 does not answer\. If the sidecar of api still runs/m]), /proxy-down/)
})

t.test('gateways of every kind are called gateways', async t => {
  const cluster = await startCluster(keeper(t), {})
  const kinds = ['ingress-gateway', 'api-gateway', 'terminating-gateway']
  for (const Kind of kinds) await cluster.api('PUT', '/v1/agent/service/register', { Kind, Name: Kind, Port: 9, Check: { TTL: '1h' } })
  t.ok(await cluster.shows(kinds.map(kind => RegExp(`^proxy-down: The gateway ${kind} is down`, 'm'))))
})

t.test('an app whose check is critical is a problem without any call, unless it is in maintenance', async t => {
  const cluster = await startCluster(keeper(t), {})
  const register = (ID: string, Status: string) => {
    const SidecarService = { Checks: [{ Name: 'up', TTL: '1h', Status: 'passing' }] }
    return cluster.api('PUT', '/v1/agent/service/register', {
      Name: 'api',
      ID,
      Port: 9,
      Check: { TTL: '1h', Status },
      Connect: { SidecarService },
    })
  }
  await register('old', 'passing')
  await register('new', 'critical')
  await cluster.shows([/^app-down: A check of api is critical on .*; 1 of 2 healthy/m])
  await cluster.api('PUT', '/v1/agent/service/maintenance/new?enable=true')
  t.ok(await cluster.shows([/^(?![^]*app-down)/]).then(() => true))
})

t.test('a refusal ends with the retries of the proxy, and none begins for an unknown proxy', async t => {
  const clock = new FakeClock()
  const refusals = new RefusedProxies(clock)
  const gateway = { id: 'g', kind: 'mesh-gateway', service: 'g', proxy: {} } as NodeService
  refusals.note('unknown', 'n1', undefined)
  refusals.note('known', 'n1', gateway)
  for (const [isRetried, count] of [
    [true, 1],
    [true, 1],
    [false, 1],
    [false, 0],
  ] as const) {
    await Promise.resolve(clock.advance(refusalLimits.keptMs - 1))
    t.equal(refusals.list().length, count)
    if (isRetried) refusals.note('known', 'n1', undefined)
  }
})

t.test('a store that refuses writes', async t => {
  const cluster = await startCluster(keeper(t), {})
  const { engine } = cluster.store as StoreLayer
  const refusing = t.capture(engine, 'txn', () => Promise.reject(new MeshError('unavailable', 'its disk is full')))
  t.equal((await cluster.api('PUT', '/v1/kv/a', 'b')).status, 503)
  refusing.restore()
  t.match(await cluster.shows([/store-failing/]), 'Writes fail at server alpha: its disk is full.')

  const clock = new FakeClock()
  const writes = new WriteFailures(clock)
  writes.failed(new Error('full'))
  await Promise.resolve(clock.advance(trafficWindowMs))
  t.equal(writes.message, 'full')
  writes.succeeded()
  t.equal(writes.message, undefined)
})

t.test('details of servers and of etcd need operator:read', t => {
  const member = { name: 'e1', address: '127.0.0.1:2379', isHealthy: false }
  const health = {
    servers: [{ server: { node: 's2' }, isAlive: false, isHealthy: false }],
    storeMembers: [member, { ...member, problem: 'its quota is exhausted' }, { ...member, reason: 'certificate has expired' }],
    failureTolerance: 0,
  }
  const texts = (by: typeof denyAllAuthorizer) =>
    [...serverProblems({ ownNode: 's1', health, silent: [], writeFailures: [], fullDisks: [] }, by)].map(({ text }) => text)
  t.same(texts(managementAuthorizer), [
    'Server s2 is down; one more failure may stop all writes.',
    'In etcd, member e1 (127.0.0.1:2379) does not answer; one more failure may stop all writes.',
    'etcd rejects writes because of member e1 (127.0.0.1:2379): its quota is exhausted.',
    'This server cannot open a new connection to member e1 (127.0.0.1:2379) of etcd: certificate has expired.',
  ])
  t.same(texts(authorizerOf('node "s1" { policy = "read" }')), [
    'In etcd, a member does not answer; one more failure may stop all writes.',
    'etcd rejects writes because of a member.',
    'This server cannot open a new connection to a member of etcd.',
  ])
  t.same(texts(denyAllAuthorizer), [])
  t.end()
})
