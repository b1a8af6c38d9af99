// An Envoy, as a sidecar and as an ingress gateway, enforces the imports of its cluster.
import { once } from 'node:events'
import { connect } from 'node:net'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { call, until, within } from '../support/processes.ts'
import { exchange, peer, startTwoClusters } from '../support/scenes/two-clusters.ts'
import { skip, startEnvoy, startHost } from './envoy.ts'

t.setTimeout(600_000)

void t.test('an Envoy refuses what is not imported, and drains what was open', { skip }, async t => {
  const scene = await startTwoClusters()
  t.teardown(() => scene.stop())
  // The cluster with the Envoys takes the place of east.
  await scene.west.cli('peering', 'offboard', '--name', 'partner-east')
  await scene.west.cli('unshare', '--peer', 'partner-east', '--lift')
  await until('the peering is gone', async () => (await scene.west.api('GET', '/v1/peering/partner-east', undefined, true)).status === 404)
  const host = await startHost(t, 'north')
  const north = host.cluster
  await peer({ east: north, west: scene.west })
  await scene.export(['api', 'db'])
  await Promise.all(['api', 'db'].map(name => scene.allow('*', name)))
  const [api, db, edge, edgePort] = (await freePorts(4)) as [number, number, number, number]
  const write = (entry: object) => north.api('PUT', '/v1/config', entry)
  await write({ Kind: 'service-defaults', Name: 'alias', Protocol: 'http' })
  await write({ Kind: 'service-resolver', Name: 'alias', Redirect: { Service: 'api', Peer: 'west' } })
  await write({
    Kind: 'ingress-gateway',
    Name: 'edge',
    Listeners: [{ Port: edge, Protocol: 'http', Services: [{ Name: 'alias', Hosts: ['*'] }] }],
  })
  const Upstreams = Object.entries({ api, db }).map(([DestinationName, LocalBindPort]) => ({
    DestinationName,
    DestinationPeer: 'west',
    LocalBindPort,
  }))
  await north.api('PUT', '/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: { Proxy: { Upstreams } } } })
  await north.api('PUT', '/v1/agent/service/register', { Name: 'edge', Kind: 'ingress-gateway', Address: '127.0.0.1', Port: edgePort })
  const envoys = await Promise.all(['web-sidecar-proxy', 'edge'].map(id => startEnvoy(t, host, id, { drainTimeS: 1 })))
  const answers = (status: number) =>
    Promise.all([api, edge].map(port => until(`${port} answers ${status}`, async () => (await call(port, '/')).status === status)))
  await answers(200)
  const statusWith = async (headers: any) => (await call(api, '/', { headers })).status
  const [crossSite, browser] = [{ 'sec-fetch-site': 'cross-site' }, { 'accept-language': 'en', 'accept-encoding': 'gzip' }]
  for (const headers of [{ origin: 'https://news.example' }, { origin: 'null' }, crossSite, { ...browser, host: 'rebound.example' }])
    t.equal(await statusWith(headers), 403, `a foreign page is refused: ${JSON.stringify(headers)}`)
  const link = { ...crossSite, 'sec-fetch-mode': 'navigate', 'sec-fetch-dest': 'document' }
  for (const headers of [{ ...crossSite, origin: 'http://127.0.0.1:5173' }, link, browser, { host: 'other.example' }])
    t.equal(await statusWith(headers), 200, `an own page, a link or a program passes: ${JSON.stringify(headers)}`)
  await until('db answers', async () => (await exchange(db, 'x')) === 'Xbye')
  const tunnel = connect(db, '127.0.0.1').on('error', () => {})
  const closed = new Promise(resolve => tunnel.once('close', resolve))
  tunnel.write('x')
  await once(tunnel, 'data')
  const before = scene.apiApp.requests()
  const uploads = [api, edge].map(port => {
    const socket = connect(port, '127.0.0.1').on('error', () => {})
    socket.resume().write('POST / HTTP/1.1\r\nHost: api\r\nContent-Length: 1000000\r\n\r\n')
    const timer = setInterval(() => socket.write('x'), 200)
    return new Promise(resolve => socket.once('close', resolve)).finally(() => clearInterval(timer))
  })
  await until('the uploads are in flight', () => Promise.resolve(scene.apiApp.requests() === before + 2))

  const { stderr } = await north.cli('unimport', '--peer', 'west')
  t.match(
    stderr,
    'the Envoy of web refuses new calls, but closes open connections and streams only at its drain time',
    'the limit is named',
  )
  await answers(403)
  t.match((await call(api, '/')).text, 'isthmus import api@west --for web', 'the response has the command')
  await until('TCP is refused', async () => (await exchange(db, 'x').catch(() => '')) === '')
  await t.resolves(within('the open calls end at the drain time', Promise.all([closed, ...uploads])))
  await north.cli('import', 'api@west', '--for', 'web,edge')
  await answers(200)
  await scene.west.api('PUT', '/v1/agent/service/deregister/api')
  await until('api has no instance', async () => (await north.api('GET', '/v1/health/connect/api?peer=west')).text.trim() === '[]')
  await t.resolves(answers(503), 'a service without instances keeps its listeners')
  for (const envoy of envoys) t.equal(await envoy.count('update_rejected'), 0, 'the Envoy has accepted every configuration')
})
