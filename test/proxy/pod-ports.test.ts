// The sidecar of a pod, over real sockets: who reaches which port of its app, and how a caller chooses among the backends of a Service.
import { once } from 'node:events'
import { connect as connectTcp, createServer, type AddressInfo } from 'node:net'
import { connect } from 'node:tls'
import t, { type Test } from 'tap'
import { drainTimes } from '../../src/proxy/drain-times.ts'
import { setLimits } from '../support/limits.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { podSni } from '../../src/mesh/catalog/kubernetes.ts'
import { names, type Self } from '../../src/mesh/snapshot/snapshot.ts'
import { serviceId } from '../../src/mesh/names/spiffe.ts'
import { startSidecar } from '../../src/proxy/sidecar.ts'
import type { Minted } from '../support/mint.ts'
import { needsLoopback } from '../support/needs.ts'
import {
  apiId,
  apiInternalSni,
  apiSni,
  endpointAt,
  sidecarSelf,
  source,
  startScene,
  until,
  webId,
  westDomain,
  westResources,
} from '../support/scenes/proxy-scene.ts'

const withoutPodAddresses = await needsLoopback('127.0.0.2', '127.0.0.6')

const scene = await startScene()
t.teardown(() => scene.close())
const localId = serviceId(westDomain, 'west', 'web')
const sources = [source('web', 'allow'), source('web', 'allow', 'partner-east'), source('web', 'allow', names.partitionSource('b'))]
const request = 'GET / HTTP/1.1\r\nhost: api\r\nconnection: close\r\n\r\n'

/** It speaks first, and says its name and the address of its client. */
async function startApp(t: Test, name: string, host = '127.0.0.1'): Promise<number> {
  const server = createServer(socket =>
    socket
      .on('error', () => {})
      .resume()
      .end(`${name} sees ${socket.remoteAddress}`),
  )
  t.teardown(() => void server.close())
  await once(server.listen(0, host), 'listening')
  return (server.address() as AddressInfo).port
}

async function startPod(t: Test, ports: number[], more: Partial<Self> = {}) {
  const pod = { namespace: 'shop', name: 'api-0', mode: 'enforce', ports } as const
  const self = sidecarSelf('west', 'api', 'http', scene.apiApp.port, {
    proxyId: t.name.replaceAll(/\W/g, ''),
    pod,
    inboundPartitions: ['b'],
    ...more,
  })
  scene.west.tell(self.proxyId, westResources(self, scene, sources))
  const sidecar = await startSidecar({ proxyId: self.proxyId, agent: { url: scene.west.url }, logger: silentLogger(), isInPod: true })
  t.teardown(() => sidecar.close())
  await sidecar.ready()
  const port = sidecar.port('public')!
  /** The first line of the response, `closed`, or `handshake refused`. */
  async function ask(servername: string, uri = localId, root: Minted = scene.westRoot): Promise<string> {
    const { certPem: cert, keyPem: key } = await scene.mint.leaf(root, { san: `URI:${uri}` })
    const socket = connect({ port, host: '127.0.0.1', servername, cert, key, rejectUnauthorized: false })
    if (!(await once(socket, 'secureConnect').catch(() => undefined))) return 'handshake refused'
    socket.write(request)
    return (await socket.toArray().catch(() => [])).join('').split('\r')[0] || 'closed'
  }
  return { sidecar, self, port, ask }
}

const at = (port: number, kind: 'pod' | 'port' = 'port') => podSni(port, kind, apiInternalSni)

t.test('a further port is open to the allowed callers of the own partition only', async t => {
  const [further, closed] = [await startApp(t, 'grpc'), await startApp(t, 'debugger')]
  const { ask, self } = await startPod(t, [further])
  const ofPartition = serviceId(westDomain, 'west', 'web', 'b')
  t.equal(await ask(at(further)), 'grpc sees 127.0.0.1', 'a local caller gets a tunnel, although the service is http')
  t.equal(await ask(at(closed)), 'closed', 'a port that no Service targets')
  t.equal(await ask(at(further), serviceId(westDomain, 'west', 'stranger')), 'closed', 'a caller without an intention')
  t.equal(await ask(podSni(further, 'port', apiSni), webId, scene.eastRoot), 'closed', 'a peer with a share')
  t.equal(await ask(at(further), ofPartition), 'closed', 'another partition with an export')
  t.equal(
    await ask(podSni(scene.apiApp.port, 'port', apiSni), webId, scene.eastRoot),
    'HTTP/1.1 200 OK',
    'the peer reaches the port of the name',
  )
  t.equal(await ask(at(scene.apiApp.port), ofPartition), 'HTTP/1.1 200 OK', 'and so does the partition')

  const permissions = [{ action: 'allow', http: { pathPrefix: '/public' } }]
  scene.west.tell(self.proxyId, [['intentions', 'api', { sources: [{ ...source('web', ''), permissions }] }]])
  await until(async () => (await ask(at(further))) === 'closed')
  t.equal(await ask(at(scene.apiApp.port)), 'HTTP/1.1 403 Forbidden', 'a port in the server name does not bypass the permissions')
})

t.test('only the port of the name falls back to loopback', { skip: withoutPodAddresses }, async t => {
  const [named, admin, bound] = [await startApp(t, 'db'), await startApp(t, 'admin'), await startApp(t, 'bound', '127.0.0.2')]
  const app = { address: '127.0.0.2', port: named, fallback: { address: '127.0.0.1', sourceAddress: '127.0.0.6' } }
  const { ask } = await startPod(t, [admin, bound], { app, protocol: 'tcp' })
  t.equal(await ask(apiInternalSni), 'db sees 127.0.0.6')
  t.match(await ask(at(bound)), /^bound sees/, "an app on the pod's address is reached")
  t.equal(await ask(at(admin)), 'closed', 'a further port on loopback stays private, as without the mesh')
})

t.test('a terminating pod serves only callers that have chosen its address', async t => {
  const further = await startApp(t, 'raft')
  const { ask, sidecar } = await startPod(t, [further])
  await sidecar.endInbound(0)
  t.equal(await ask(apiInternalSni), 'handshake refused', 'a call by name can safely go elsewhere')
  t.equal(await ask(at(further)), 'handshake refused', 'so can a call to a Service')
  t.equal(await ask(at(further, 'pod')), 'raft sees 127.0.0.1')
  t.equal(await ask(at(scene.apiApp.port, 'pod')), 'HTTP/1.1 200 OK')
})

t.test("the drain does not wait for a connection to the pod's address, and leaves it open", async t => {
  const { sidecar, port } = await startPod(t, [scene.dbApp.port])
  const { certPem: cert, keyPem: key } = await scene.mint.leaf(scene.westRoot, { san: `URI:${localId}` })
  const socket = connect({ port, host: '127.0.0.1', servername: at(scene.dbApp.port, 'pod'), cert, key, rejectUnauthorized: false })
  t.teardown(() => void socket.destroy())
  await once(
    socket.on('error', () => {}),
    'data',
  )
  let isDrained = false
  void sidecar.endInbound(600_000).then(() => (isDrained = true))
  await until(() => isDrained)
  socket.write('still there')
  t.equal(String((await once(socket, 'data'))[0]), 'still there')
})

t.test('the only instance of a service accepts new calls while it drains an open connection', async t => {
  setLimits(t, drainTimes as { acceptMs: number }, { acceptMs: 0 })
  const { sidecar, port, ask } = await startPod(t, [scene.dbApp.port], { isSoleInstance: true })
  const { certPem: cert, keyPem: key } = await scene.mint.leaf(scene.westRoot, { san: `URI:${localId}` })
  const socket = connect({ port, host: '127.0.0.1', servername: at(scene.dbApp.port), cert, key, rejectUnauthorized: false })
  await once(socket, 'data')
  const drained = sidecar.endInbound(600_000)
  t.equal(await ask(apiInternalSni), 'HTTP/1.1 200 OK')
  socket.destroy()
  await drained
})

t.test('connections are spread over the backends, or stay with one by session affinity', async t => {
  const ports = { a: await startApp(t, 'a'), b: await startApp(t, 'b') }
  const { port } = await startPod(t, Object.values(ports))
  const key = 'store.shop:80'
  const backends = Object.keys(ports).map(upstream => ({ upstream, weight: 1 }))
  const upstream = { service: 'api', peer: '', protocol: 'tcp', spiffeIds: [apiId], connectTimeoutMs: 60_000, endpoints: 'pod' }
  scene.west.tell('caller', [
    ...westResources(sidecarSelf('west', 'web', 'tcp', 1, { proxyId: 'caller' }), scene, []),
    ...Object.entries(ports).map(([name, each]) => ['upstream', name, { ...upstream, sni: at(each) }] as never),
    ['endpoints', 'pod', { endpoints: [endpointAt(port)] }],
    ['captured', 'web', { addresses: [key] }],
    ['name', key, { upstream: 'a', backends }],
  ])
  const caller = await startSidecar({
    proxyId: 'caller',
    agent: { url: scene.west.url },
    logger: silentLogger(),
    httpProxy: { host: '127.0.0.1', port: 0 },
  })
  t.teardown(() => caller.close())
  await caller.ready()
  const reached = async (count: number) => {
    const seen = new Set<string>()
    for (let i = 0; i < count; i += 1) {
      const socket = connectTcp(caller.port('http proxy')!, '127.0.0.1')
      socket.write(`CONNECT ${key} HTTP/1.1\r\nhost: ${key}\r\n\r\n`)
      seen.add(/(\w) sees/.exec((await socket.toArray()).join(''))?.[1] ?? 'none')
    }
    return [...seen].sort()
  }
  const change = async (value: object, mark: string) => {
    scene.west.tell('caller', [
      ['name', key, value],
      ['upstream', mark, { ...upstream, sni: apiInternalSni }],
    ])
    await until(() => JSON.stringify(caller.status.plan()).includes(mark))
  }
  t.same(await reached(30), ['a', 'b'], 'both get connections')
  await change({ backends, affinityMs: 600_000 }, 'first-change')
  const [chosen, ...others] = await reached(20)
  t.same(others, [], 'with affinity, one gets all')
  const left = backends.filter(each => each.upstream !== chosen)
  await change({ backends: left, affinityMs: 600_000 }, 'second-change')
  t.same(await reached(1), [left[0]!.upstream], 'the other takes over when that one leaves')
  await change({ backends, affinityMs: 600_000 }, 'third-change')
  t.same(await reached(20), [left[0]!.upstream], 'and keeps the caller when it returns')
  scene.west.tell('caller', [['upstream', chosen!, { ...upstream, sni: apiInternalSni, endpoints: 'none' }]])
  await change({ backends }, 'fourth-change')
  t.same(await reached(20), [left[0]!.upstream], 'a backend without endpoints is skipped')

  const web = { ...upstream, protocol: 'http', sni: apiInternalSni }
  scene.west.tell('caller', [['upstream', 'web', web]])
  await change({ backends: [{ upstream: 'web', weight: 1 }] }, 'fifth-change')
  async function keepOpen() {
    const socket = connectTcp(caller.port('http proxy')!, '127.0.0.1').on('error', () => {})
    socket.write(`CONNECT ${key} HTTP/1.1\r\nhost: ${key}\r\n\r\n`)
    await once(socket, 'data')
    let heard = ''
    socket.on('data', (chunk: Buffer) => (heard += chunk.toString()))
    /** The response; empty if the connection is closed. */
    const get = async () => {
      heard = ''
      socket.write('GET / HTTP/1.1\r\nhost: api\r\n\r\n')
      await until(() => socket.destroyed || / 503 |0\r\n\r\n$/.test(heard))
      return heard
    }
    await get()
    return get
  }
  const toBlue = await keepOpen()
  scene.west.tell('caller', [
    ['upstream', 'web', { ...web, endpoints: 'none' }],
    ['name', 'web', { upstream: 'web' }],
    ['upstream', 'green', web],
    ['name', key, { upstream: 'green' }],
  ])
  await change({ upstream: 'green' }, 'sixth-change')
  // The connection is closed after 10 s without a request.
  t.match(await toBlue(), /^HTTP.1.1 200 .*connection: close|^$/is, 'a kept connection follows the selector of its Service, and then ends')

  const toGreen = await keepOpen()
  await change({ backends }, 'seventh-change')
  t.equal(await toGreen(), '', 'one whose backends have another protocol is closed, and gets no error')
})
