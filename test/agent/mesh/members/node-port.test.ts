/** The port for agents of other hosts and their connection to it: who may say what, tunnels to the HTTP API, and what happens when either ends. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import { connect as connectTcp } from 'node:net'
import { connect as connectTls } from 'node:tls'
import t, { type Test } from 'tap'
import { Connection, type NodeIdentity } from '../../../../src/agent/client/link/connection.ts'
import { Relay } from '../../../../src/agent/client/relay/relay.ts'
import { startNodePort, type NodePortOptions } from '../../../../src/agent/mesh/members/node-port.ts'
import { nodePortLimits } from '../../../../src/agent/mesh/members/node-port-limits.ts'
import { systemClock } from '../../../../src/lib/clock.ts'
import { MeshError } from '../../../../src/lib/errors.ts'
import { createLogger, silentLogger, type Logger } from '../../../../src/lib/log.ts'
import { createCsr, createKey } from '../../../../src/lib/tls/signing-request.ts'
import { nodeId, serverId, serviceId } from '../../../../src/mesh/names/spiffe.ts'
import { openCa, trustDomain } from '../../identity/ca/scene.ts'
import { setLimits } from '../../../support/limits.ts'
import { eventually, within } from '../../../support/until.ts'

const id = '0b5c3f6a-7c1e-4f4d-9b57-2f6a1f0f6d11'

async function scene(t: Test, options: Partial<NodePortOptions> = {}) {
  const { ca } = await openCa(t)
  const api = createServer((request, response) => {
    if (request.url === '/large') return void response.end(Buffer.alloc(1_000_000))
    response.setHeader('X-Consul-Index', '7')
    let size = 0
    request.on('data', (chunk: Buffer) => (size += chunk.length))
    request.on('end', () => response.end(`${request.method} ${request.url} ${String(request.headers['x-consul-token'] ?? '')} ${size}`))
  })
  const open = new Set<string>()
  const refused = () => Promise.reject(new MeshError('permission-denied', 'nobody may join'))
  const port = await startNodePort({
    host: '127.0.0.1',
    port: 0,
    datacenter: 'dc1',
    ca,
    join: refused,
    renew: refused,
    prove: () => {
      throw new MeshError('unsupported', 'there is no key')
    },
    calls: { '/echo': async (body, from) => Buffer.from(`${from.name} ${from.id} ${body.toString()}`) },
    problemOf: () => undefined,
    nameOf: () => 'web-1',
    connected: node => {
      open.add(node.id)
      return { close: () => void open.delete(node.id) }
    },
    serve: tunnel => void api.emit('connection', tunnel),
    clock: systemClock,
    logger: silentLogger(),
    ...options,
  })
  t.teardown(() => port.close())
  const connect = async (uri: string, logger: Logger = silentLogger()) => {
    const key = await createKey()
    const { certPem } = await ca.signCsr(createCsr(key, uri), uri)
    const identity: NodeIdentity = {
      certPem,
      privateKeyPem: key.export({ type: 'pkcs8', format: 'pem' }),
      roots: ca.roots().value.roots.map(root => root.rootCert),
      trustDomain,
      datacenter: 'dc1',
    }
    const connection = new Connection({
      addresses: () => [{ host: '127.0.0.1', port: port.port }],
      identity: () => identity,
      clock: systemClock,
      logger,
    })
    t.teardown(() => connection.close())
    await connection.open()
    return connection
  }
  return { port, connect, open }
}

void t.test('a node with its certificate makes calls, and is known by it', async t => {
  const { connect, open } = await scene(t)
  const connection = await connect(nodeId(trustDomain, 'dc1', id))
  t.equal((await connection.call('/echo', Buffer.from('hello'))).toString(), `web-1 ${id} hello`)
  t.same([...open], [id], 'the node is connected under its ID')
  await t.rejects(connection.call('/nothing', Buffer.alloc(0)), { code: 'unsupported', message: /\/nothing/ })
  connection.close()
  await eventually(() => open.size === 0)
})

void t.test('the certificate of a service, and one of a node that was removed, open nothing', async t => {
  const { connect, open } = await scene(t, { problemOf: each => (each === id ? 'the node was removed' : undefined) })
  const asService = await connect(serviceId(trustDomain, 'dc1', 'api'))
  await t.rejects(asService.call('/echo', Buffer.alloc(0)), { code: 'unauthorized', message: /not that of a node/ })
  const removed = await connect(nodeId(trustDomain, 'dc1', id))
  await t.rejects(removed.call('/echo', Buffer.alloc(0)), { code: 'unauthorized', message: /was removed/ })
  t.equal(open.size, 0)
})

void t.test('connections without a certificate give way to each other, and never a node to them', async t => {
  const { connect, port } = await scene(t, { maxUnauthenticated: 2 })
  const node = await connect(nodeId(trustDomain, 'dc1', id))
  const closed: number[] = []
  const stranger = async (number: number) => {
    const socket = connectTls({ host: '127.0.0.1', port: port.port, rejectUnauthorized: false, ALPNProtocols: ['isthmus-node/1'] })
    t.teardown(() => socket.destroy())
    socket.on('error', () => socket.destroy())
    socket.on('close', () => closed.push(number))
    socket.resume()
    await new Promise(resolve => socket.once('secureConnect', resolve))
  }
  for (let i = 1; i <= 4; i += 1) await stranger(i)
  await eventually(() => closed.length === 2)
  t.same(closed, [1, 2])
  t.equal((await node.call('/echo', Buffer.from('hello'))).toString(), `web-1 ${id} hello`)
})

void t.test('requests of clients are relayed whole, with the token of the agent where they have none', async t => {
  const { connect } = await scene(t)
  const link = await connect(nodeId(trustDomain, 'dc1', id))
  const relay = new Relay({ link, node: 'web-1', defaultToken: () => 'agent-token' })
  const front = createServer((request, response) => relay.relay(request, response))
  await new Promise<void>(resolve => front.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    relay.close()
    front.closeAllConnections()
    front.close()
  })
  const { port } = front.address() as { port: number }
  const url = `http://127.0.0.1:${port}`
  const answer = await fetch(`${url}/v1/kv/a?pretty`, { method: 'PUT', body: Buffer.alloc(3_000_000) })
  t.equal(await answer.text(), 'PUT /v1/kv/a?pretty agent-token 3000000')
  t.equal(answer.headers.get('x-consul-index'), '7')
  t.equal(await (await fetch(`${url}/x`, { headers: { 'X-Consul-Token': 'mine' } })).text(), 'GET /x mine 0')
  const many = await Promise.all(Array.from({ length: 50 }, async (_, i) => (await fetch(`${url}/${i}`)).text()))
  t.same(
    many,
    Array.from({ length: 50 }, (_, i) => `GET /${i} agent-token 0`),
  )
  link.close()
  const failed = await fetch(url)
  t.equal(failed.status, 500)
  t.match(await failed.text(), /^No known Consul servers/)
})

void t.test('another server of the cluster opens tunnels and makes calls of its own, but only where the store is shared', async t => {
  const origins: unknown[] = []
  const serve: NodePortOptions['serve'] = (tunnel, from) => {
    origins.push(from)
    tunnel.destroy()
  }
  const { connect, open } = await scene(t, { takesServers: true, serverCalls: { '/servers/x': () => 7 }, serve })
  const server = await connect(serverId(trustDomain, 'dc1'))
  server.tunnel()
  await eventually(() => origins.length === 1)
  t.same(origins, [{ kind: 'server', address: '127.0.0.1' }])
  t.same([...open], [], 'it is no member')
  t.equal((await server.call('/servers/x', Buffer.from('{}'))).toString(), '7')
  await t.rejects(server.call('/echo', Buffer.from('hello')), { code: 'unsupported', message: /does not know the call/ })
  const node = await connect(nodeId(trustDomain, 'dc1', id))
  await t.rejects(node.call('/servers/x', Buffer.from('{}')), { code: 'unsupported' }, 'a node may not make the calls of servers')
  const alone = await scene(t)
  const stranger = await alone.connect(serverId(trustDomain, 'dc1'))
  await t.rejects(stranger.call('/echo', Buffer.from('hello')), { code: 'unauthorized', message: /not that of a node of this cluster/ })
})

void t.test('more agents than the server takes are told so', async t => {
  const { connect, open } = await scene(t, { maxAgents: 1 })
  await connect(nodeId(trustDomain, 'dc1', id))
  const lines: string[] = []
  const logger = createLogger({ stream: { write: (line: string) => void lines.push(line) } })
  await connect(nodeId(trustDomain, 'dc1', id.replace('0b', '0c')), logger)
  await eventually(() => lines.some(line => line.includes('agents, which is the limit')))
  t.same([...open], [id], 'only the first agent is connected')
})
void t.test('an agent may open and close any number of tunnels', async t => {
  const { connect } = await scene(t)
  const link = await connect(nodeId(trustDomain, 'dc1', id))
  for (let round = 0; round < 15; round += 1) {
    const tunnels = Array.from({ length: 100 }, () => link.tunnel())
    t.equal((await link.call('/echo', Buffer.from('hello'))).toString(), `web-1 ${id} hello`)
    for (const tunnel of tunnels) tunnel.destroy()
  }
  t.ok(link.isUp)
})

void t.test('an agent is answered while its server sends many large answers', async t => {
  const { connect } = await scene(t)
  const link = await connect(nodeId(trustDomain, 'dc1', id))
  const relay = new Relay({ link, node: 'web-1', defaultToken: () => '' })
  t.teardown(() => relay.close())
  const sizeOf = (request: ReturnType<Relay['request']>) =>
    new Promise<number>((resolve, reject) => {
      let size = 0
      request.on('error', reject).on('response', answer => {
        answer.on('data', (chunk: Buffer) => (size += chunk.length)).on('close', () => resolve(size))
      })
      request.end()
    })
  const answers = Promise.all(Array.from({ length: 120 }, () => sizeOf(relay.request('/large', {}))))
  for (let i = 0; i < 5; i += 1) {
    await new Promise(resolve => setTimeout(resolve, 50))
    t.equal((await link.call('/echo', Buffer.from('hello'))).toString(), `web-1 ${id} hello`)
  }
  t.same(new Set(await answers), new Set([1_000_000]))
})

void t.test('connections that are still in their handshake do not delay the end of the port', async t => {
  setLimits<{ handshakeTimeoutMs: number }>(t, nodePortLimits, { handshakeTimeoutMs: 3_600_000 })
  const { port, connect } = await scene(t)
  const silent = connectTcp(port.port, '127.0.0.1').on('error', () => undefined)
  t.teardown(() => silent.destroy())
  await once(silent, 'connect')
  // A later connection that is served shows that the first has been accepted.
  await connect(nodeId(trustDomain, 'dc1', id))
  await t.resolves(within('the end of the port', port.close()))
})
