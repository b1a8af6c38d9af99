// Gateways as processes, replaced by SIGUSR2 or stopped while they have something that a new process cannot get.
import { once } from 'node:events'
import { copyFileSync } from 'node:fs'
import { createServer as createHttpServer } from 'node:http'
import { connect, createServer, type AddressInfo } from 'node:net'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { connect as connectTls } from 'node:tls'
import t from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { keySet, signingKey, startKeyServer } from '../support/key-server.ts'
import { Mint } from '../support/mint.ts'
import { ClusterProcess, until } from '../support/processes.ts'
import { exchange, registerWeb } from '../support/scenes/two-clusters.ts'
import { startZoneServer } from '../support/network/zone-server.ts'
import { ask1 } from './scene.ts'

t.setTimeout(300_000)
const cluster = await ClusterProcess.startInsecure('dc1')
t.teardown(() => cluster.stop())
const write = (entry: object) => cluster.api('PUT', '/v1/config', entry)

/** Sends SIGUSR2, and runs `meanwhile` once the successor has logged its trouble. */
async function replace(name: string, trouble: RegExp, meanwhile: () => Promise<void>): Promise<void> {
  const running = cluster.proxies.get(name)!
  const [before, logged] = [cluster.pid(name), running.log().length]
  const replaced = cluster.restartProxy(name)
  const hasLogged = () =>
    running
      .log()
      .slice(logged)
      .split('\n')
      .some(line => trouble.test(line) && !line.includes(`"pid":${before},`))
  await until('the successor has started', async () => hasLogged())
  await meanwhile()
  await replaced
}

t.test('a successor of an API gateway waits for its certificate', async t => {
  const mint = new Mint()
  const root = await mint.root('example')
  const [first, next] = [await mint.leaf(root, { san: 'DNS:shop.test' }), await mint.leaf(root, { san: 'DNS:shop.test' })]
  const [Certificate, PrivateKey] = [join(mint.dir, 'now.pem'), join(mint.dir, 'now.key')]
  copyFileSync(first.certPath, Certificate)
  copyFileSync(first.keyPath, PrivateKey)
  const [port, health] = (await freePorts(2)) as [number, number]
  await write({ Kind: 'file-system-certificate', Name: 'site', Certificate, PrivateKey })
  await write({
    Kind: 'api-gateway',
    Name: 'api-gateway',
    Listeners: [{ Name: 'l', Port: port, Protocol: 'http', TLS: { Certificates: [{ Name: 'site' }] } }],
  })
  await cluster.proxy('edge', 'gateway', '--kind', 'api', '--address', `127.0.0.1:${health}`)
  const shown = async () => {
    const socket = connectTls({ host: '127.0.0.1', port, servername: 'shop.test', ca: root.certPem })
    await once(socket, 'secureConnect')
    const pem = socket.getPeerX509Certificate()!.toString()
    socket.destroy()
    return pem
  }
  copyFileSync(next.certPath, Certificate)
  await replace('edge', /clients cannot connect with it/, async () => {
    for (let i = 0; i < 20; i++) t.equal(await shown(), first.certPem)
    copyFileSync(next.keyPath, PrivateKey)
  })
  t.ok(await until('the new pair is in use', async () => (await shown()) === next.certPem))
})

t.test('a successor of a terminating gateway waits for DNS, and a query outlasts the stop of a gateway', async t => {
  const zone = await startZoneServer()
  t.teardown(() => zone.close())
  zone.records.push({ name: 'db.test', type: 'A', data: '127.0.0.1', ttl: 3600 })
  let isAsked = false
  const db = createServer({ allowHalfOpen: true }, socket =>
    socket
      .on('error', () => {})
      .once('data', query => {
        isAsked = String(query) === 'slow'
        setTimeout(() => socket.end('result'), isAsked ? 2000 : 0)
      }),
  ).listen(0, '127.0.0.1')
  t.teardown(() => db.close())
  await once(db, 'listening')
  const [port, gateway] = (await freePorts(2)) as [number, number]
  const Service = { Service: 'db', Address: 'db.test', Port: (db.address() as AddressInfo).port }
  await cluster.api('PUT', '/v1/catalog/register', { Node: 'outside', Address: '127.0.0.1', Service })
  await write({ Kind: 'terminating-gateway', Name: 'terminating-gateway', Services: [{ Name: 'db' }] })
  await registerWeb(cluster, [{ DestinationName: 'db', LocalBindPort: port }])
  await cluster.proxy('exit', 'gateway', '--kind', 'terminating', '--address', `127.0.0.1:${gateway}`, '--dns-server', zone.address)
  await cluster.proxy('web', 'sidecar', '--for', 'web')
  await until('it answers', async () => (await exchange(port, 'x')) === 'result')
  zone.isFailing = true
  await replace('exit', /found no address of db.test/, async () => {
    for (let i = 0; i < 20; i++) t.equal(await exchange(port, 'x'), 'result')
    zone.isFailing = false
  })

  const socket = connect(port, '127.0.0.1')
  socket.write('slow')
  await until('the query has arrived', async () => isAsked)
  process.kill(cluster.pid('exit'), 'SIGTERM')
  t.equal((await socket.toArray()).join(''), 'result')
})

t.test('successors wait for the keys of tokens, which their predecessors still have', async t => {
  const key = signingKey('one')
  const keys = await startKeyServer(t, keySet(key))
  const app = createHttpServer((_, response) => response.end()).listen(0, '127.0.0.1')
  t.teardown(() => app.close().closeAllConnections())
  await once(app, 'listening')
  const [port, health, Port] = (await freePorts(3)) as [number, number, number]
  const JWT = { Providers: [{ Name: 'login' }] }
  await write({
    Kind: 'jwt-provider',
    Name: 'login',
    Meta: { 'isthmus-any-audience': 'true' },
    Issuer: 'me',
    JSONWebKeySet: { Remote: { URI: keys.uri } },
  })
  await write({ Kind: 'service-defaults', Name: 'shop', Protocol: 'http' })
  await write({ Kind: 'service-intentions', Name: 'shop', JWT, Sources: [{ Name: 'door', Action: 'allow' }] })
  await write({ Kind: 'api-gateway', Name: 'door', Listeners: [{ Name: 'l', Port: port, Protocol: 'http', Default: { JWT } }] })
  await write({ Kind: 'http-route', Name: 'shop', Parents: [{ Name: 'door' }], Rules: [{ Services: [{ Name: 'shop' }] }] })
  const shop = { Name: 'shop', Port: (app.address() as AddressInfo).port, Connect: { SidecarService: { Port } } }
  await cluster.api('PUT', '/v1/agent/service/register', shop)
  await cluster.proxy('shop', 'sidecar', '--for', 'shop')
  await cluster.proxy('door', 'gateway', '--kind', 'api', '--name', 'door', '--address', `127.0.0.1:${health}`)
  const status = async () => (await ask1(port, 'a', '/', { authorization: key.bearer() })).status
  await until('it answers', async () => (await status()) === 200)
  for (const name of ['door', 'shop']) {
    keys.answer = response => void response.writeHead(503).end()
    const before = cluster.pid(name)
    await replace(name, /keys of a jwt-provider/, async () => {
      await delay(500)
      for (let i = 0; i < 20; i++) t.equal(await status(), 200)
      t.equal(cluster.pid(name), before)
      keys.answer = keySet(key)
    })
    t.equal(await status(), 200)
  }
})
