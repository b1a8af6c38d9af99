// Proxies in admin partitions, over real sockets: calls between partitions, and what a certificate of another partition can do.
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { connect } from 'node:tls'
import t, { type Test } from 'tap'
import { silentLogger } from '../../src/lib/log.ts'
import { AccessLogs } from '../../src/mesh/config/proxy-settings.ts'
import { names, type Self } from '../../src/mesh/snapshot/snapshot.ts'
import { internalSni } from '../../src/mesh/names/sni.ts'
import { meshGatewayId, serviceId } from '../../src/mesh/names/spiffe.ts'
import { startGateway } from '../../src/proxy/mesh-gateway.ts'
import { startSidecar, type RunningSidecar } from '../../src/proxy/sidecar.ts'
import type { Minted } from '../support/mint.ts'
import {
  apiSni,
  call,
  eastDomain,
  endAtGateway,
  endpointAt,
  gatewaySelf,
  metricOf,
  sidecarSelf,
  source,
  startScene,
  until,
  webId,
  westDomain,
  type Scene,
} from '../support/scenes/proxy-scene.ts'
import { startReverse } from './gateway/reverse/scene.ts'

const inWest = (service: string, partition: string) => serviceId(westDomain, 'west', service, partition)
const inEast = (service: string, partition: string) => serviceId(eastDomain, 'east', service, partition)
const fromB = names.partitionSource('b')
const apiOfA = internalSni('api', 'west', westDomain, 'a')
const peerRoots = (peer: string, exportedPartition: string, root: Minted) => ({
  trustDomain: eastDomain,
  peer,
  exportedPartition,
  pems: [root.certPem],
})

async function startIn(t: Test, scene: Scene, self: Self, more: Parameters<Scene['west']['tell']>[1]) {
  const roots = { trustDomain: westDomain, peer: '', exportedPartition: '', pems: [scene.westRoot.certPem] }
  scene.west.tell(self.proxyId, [['self', self.proxyId, self], ['roots', names.localRoots, roots], ...more])
  const options = { proxyId: self.proxyId, agent: { url: scene.west.url }, admin: { host: '127.0.0.1', port: 0 }, logger: silentLogger() }
  const proxy = await (self.kind === 'sidecar' ? startSidecar(options) : startGateway(options))
  t.teardown(() => proxy.close())
  await proxy.ready()
  return proxy as RunningSidecar
}

const sidecarIn = (partition: string, service: string, appPort: number, more: Partial<Self> = {}) =>
  sidecarSelf('west', service, 'http', appPort, {
    proxyId: `${partition}-${service}`,
    partition,
    spiffeId: inWest(service, partition),
    ...more,
  })

/** The status of one request with a certificate for `uri`, and the rule that the caller is told. `closed` if it gets no answer. */
async function ask(scene: Scene, port: number, root: Minted, uri: string, forwarded?: string, servername = apiSni): Promise<string> {
  const { certPem: cert, keyPem: key } = await scene.mint.leaf(root, { san: `URI:${uri}` })
  const socket = connect({ port, host: '127.0.0.1', servername, cert, key, rejectUnauthorized: false })
  const xfcc = forwarded === undefined ? '' : `x-forwarded-client-cert: By=x;URI=${forwarded}\r\n`
  socket.write(`GET / HTTP/1.1\r\nhost: api\r\nconnection: close\r\n${xfcc}\r\n`)
  const answer = (await socket.toArray().catch(() => [])).join('')
  return answer === '' ? 'closed' : `${answer.slice(9, 12)}${/^x-isthmus-deny:( .*)\r$/m.exec(answer)?.[1] ?? ''}`
}

t.test('partitions of one cluster', async t => {
  const scene = await startScene()
  t.teardown(() => scene.close())
  const { westRoot, apiApp } = scene
  const self = sidecarIn('a', 'api', apiApp.port, { inboundPartitions: ['b'], defaultAction: 'allow' })
  const sources = [
    source('web', 'allow', fromB),
    source('bad', 'deny', fromB),
    source('bad', 'deny'),
    source('*', 'allow', names.partitionSource('c')),
    source('web', 'allow', 'partner-east'),
  ]
  const api = await startIn(t, scene, self, [
    ['intentions', 'api', { sources }],
    ['roots', 'partner-east', peerRoots('partner-east', '', scene.eastRoot)],
  ])
  const as = (uri: string, forwarded?: string) => ask(scene, api.port('public')!, westRoot, uri, forwarded)

  await t.test('a caller of another partition needs the export and an intention, and is told no rule', async t => {
    const callers = ['a/other', 'a/bad', 'b/web', 'b/bad', 'b/other', 'c/web', 'default/web'].map(each => each.split('/'))
    t.same(await Promise.all(callers.map(([partition, service]) => as(inWest(service!, partition!)))), [
      '200',
      '403 bad => api',
      '200',
      '403',
      '403',
      'closed',
      'closed',
    ])
    const { body } = await call(api.admin!.port, '/metrics')
    t.match(
      body,
      /^isthmus_proxy_denials_total\{service="api",caller="bad",peer="",reason="denied",caller_partition="b",.*partition="a"\} 1$/m,
    )
  })

  await t.test('only the gateway of the own partition names callers, and only those of peers', async t => {
    const gatewayOf = (partition: string) => meshGatewayId(westDomain, 'west', partition)
    const answers = [
      as(gatewayOf('a'), webId),
      as(gatewayOf('b'), webId),
      as(gatewayOf('default'), webId),
      as(gatewayOf('a'), inWest('web', 'b')),
      as(gatewayOf('a'), inEast('web', 'other')),
    ]
    t.same(await Promise.all(answers), ['200', '403', 'closed', '403', '403'])
  })

  await t.test('a call passes through the gateways of both partitions, until the export ends', async t => {
    const gatewayIn = (partition: string, more: Partial<Self> = {}) =>
      gatewaySelf({ proxyId: `${partition}-gateway`, partition, spiffeId: meshGatewayId(westDomain, 'west', partition), ...more })
    const route = { sni: apiOfA, service: 'api', peer: '', endpoints: 'next' }
    const far = await startIn(t, scene, gatewayIn('a'), [
      ['exported', apiOfA, { ...route, partition: '*' }],
      ['endpoints', 'next', { endpoints: [endpointAt(api.port('public')!)] }],
    ])
    const name = names.inPartition('api', 'a')
    const near = await startIn(t, scene, gatewayIn('b', { passesToPeers: true }), [
      ['imported', name, { ...route, partition: 'a' }],
      ['endpoints', 'next', { endpoints: [endpointAt(far.port('wan')!)] }],
    ])
    const listen = { address: '127.0.0.1', port: 0 }
    const upstream = { ...route, partition: 'a', throughGateways: true, protocol: 'http', listen, connectTimeoutMs: 2000 }
    process.env['ISTHMUS_ACCESS_LOG_DIRS'] = scene.mint.dir
    const path = join(scene.mint.dir, 'access.log')
    const accessLogs = AccessLogs.parse({ enabled: true, type: 'file', path })
    const web = await startIn(t, scene, sidecarIn('b', 'web', 1, { accessLogs }), [
      ['intentions', 'web', { sources: [] }],
      ['upstream', name, { ...upstream, spiffeIds: [self.spiffeId] }],
      ['endpoints', 'next', { endpoints: [endpointAt(near.port('lan')!)] }],
    ])
    t.equal((await call(web.port(name)!, '/')).status, 200)
    t.match(apiApp.seen.at(-1)!.headers['x-forwarded-client-cert'], new RegExp(`^[^,]*;URI=${inWest('web', 'b')}$`))
    await until(() => existsSync(path) && readFileSync(path, 'utf8').endsWith('\n'))
    t.has(JSON.parse(readFileSync(path, 'utf8')), { partition: 'b', caller: 'web', destination: 'a/default/api' })
    const open = () => metricOf(api, 'isthmus_proxy_mux_sessions')
    t.ok((await open()) > 0)
    scene.west.tell(self.proxyId, [['self', self.proxyId, { ...self, inboundPartitions: undefined }]])
    await until(async () => (await open()) === 0)
    t.equal((await call(web.port(name)!, '/')).status, 503)
  })

  await t.test('a proxy keeps its plan if its agent comes back with it in another partition', async t => {
    await scene.west.stop()
    scene.west.tell(self.proxyId, [['self', self.proxyId, { ...self, partition: 'b', spiffeId: inWest('api', 'b') }]])
    await scene.west.start(Number(new URL(scene.west.url).port))
    await until(() => JSON.stringify(api.status.plan()).includes('in another partition, b'))
    t.equal(await as(inWest('other', 'a')), '200')
  })
})

t.test('the roots of a peer count only for its exported partition', async t => {
  const scene = await startReverse(t)
  const { eastRoot, west } = scene
  const hostileRoot = await scene.mint.root(eastDomain)
  const others = [
    ['roots', 'team', peerRoots('team', 'team', eastRoot)],
    ['roots', 'hostile', peerRoots('hostile', 'x', hostileRoot)],
  ] satisfies Parameters<typeof west.tell>[1]
  const self = sidecarSelf('west', 'api', 'http', scene.apiApp.port, { inboundPeers: ['partner-east', 'team', 'hostile'] })
  const sources = [source('web', 'allow', 'partner-east'), source('shop', 'allow', 'team'), source('own', 'allow', 'hostile')]
  west.tell(self.proxyId, [['self', self.proxyId, self], ['intentions', 'api', { sources }], ...others])
  await until(() => JSON.stringify(scene.api.status.plan()).includes('hostile'))

  await t.test('at a sidecar', async t => {
    const cases: [Minted, string, string][] = [
      [eastRoot, webId, '200'],
      [eastRoot, inEast('shop', 'team'), '200'],
      [eastRoot, inEast('web', 'team'), '403'],
      [eastRoot, inEast('web', 'third'), 'closed'],
      [eastRoot, inEast('own', 'x'), 'closed'],
      [hostileRoot, inEast('own', 'x'), '200'],
      [hostileRoot, webId, 'closed'],
      [hostileRoot, inEast('shop', 'team'), 'closed'],
      [hostileRoot, webId.replace('/ns/', '/ap/%64efault/ns/'), 'closed'],
    ]
    t.same(
      await Promise.all(cases.map(([root, uri]) => ask(scene, scene.api.port('public')!, root, uri, undefined, 'api'))),
      cases.map(([, , expected]) => expected),
    )
    t.equal(await ask(scene, scene.api.port('public')!, eastRoot, inEast('shop', 'team')), 'closed', "with another peer's server name")
  })

  await t.test('at a gateway that ends TLS', async t => {
    west.tell('gateway', others)
    endAtGateway(scene)
    await until(async () => (await metricOf(scene.gateway, 'isthmus_proxy_leaf_expiry_seconds')) > 0)
    const as = (uri: string) => ask(scene, scene.gateway.port('wan')!, eastRoot, uri)
    t.same(await Promise.all([as(webId), as(inEast('shop', 'team'))]), ['200', 'closed'])
  })

  await t.test('for reverse sessions', async t => {
    const gatewayOf = (partition: string) => scene.mint.leaf(scene.westRoot, { san: `URI:${meshGatewayId(westDomain, 'west', partition)}` })
    const stranger = await scene.session(await gatewayOf('team'))
    await until(() => stranger.resume().destroyed)
    t.equal(await scene.sessions(), 0)
    scene.east.tell('gateway', [
      ['roots', 'team', { trustDomain: westDomain, peer: 'team', exportedPartition: 'team', pems: [scene.westRoot.certPem] }],
      ['reverse', 'team', { role: 'accept', gateways: [], way: 'direct' }],
    ])
    await until(async () => (await call(scene.own.admin!.port, '/metrics')).body.includes('peer="team"'))
    await scene.session(await gatewayOf('team'))
    await until(async () => (await scene.sessions('team')) === 1)
    t.equal(await scene.sessions(), 0)
  })
})
