/** A sidecar as a client: which servers it believes, what it tells them, and what becomes of its streams when leaf or plan change. */
import { type AddressInfo, type Socket } from 'node:net'
import { createSecureContext, createServer, type TlsOptions, type TLSSocket } from 'node:tls'
import { callbackify } from 'node:util'
import t, { type Test } from 'tap'
import { createLogger, silentLogger } from '../../../src/lib/log.ts'
import { names } from '../../../src/mesh/snapshot/snapshot.ts'
import { startSidecar } from '../../support/sidecars.ts'
import { AgentStandIn } from '../../support/agent-stand-in.ts'
import { Mint, type Minted } from '../../support/mint.ts'
import {
  apiId,
  apiSni,
  call,
  converse,
  dbId,
  eastDomain,
  endpointAt,
  sidecarSelf,
  until,
  upstreamOf,
  webId,
  westDomain,
  westGatewayId,
} from '../../support/scenes/proxy-scene.ts'

interface Met {
  servername: string | false | undefined
  alpn: string | false | null
  protocol: string | null
  client: string | undefined
  serial: string
  said: string
  socket: TLSSocket
}

async function start(t: Test, protocol = 'http', logger = silentLogger()) {
  const mint = new Mint()
  const [eastRoot, westRoot] = await Promise.all([mint.root(eastDomain), mint.root(westDomain)])
  const agent = new AgentStandIn(mint, eastRoot)
  await agent.start()
  const proxyId = 'web-sidecar-proxy'
  agent.tell(proxyId, [
    ['self', proxyId, sidecarSelf('east', 'web', 'tcp', 1)],
    ['roots', names.localRoots, { trustDomain: eastDomain, peer: '', exportedPartition: '', pems: [eastRoot.certPem] }],
    ['roots', 'west', { trustDomain: westDomain, peer: 'west', exportedPartition: '', pems: [westRoot.certPem] }],
    ['intentions', 'web', { sources: [] }],
    ['upstream', 'api?peer=west', upstreamOf('api', protocol, apiSni, apiId)],
  ])
  const web = await startSidecar({ proxyId, agent: { url: agent.url }, admin: { host: '127.0.0.1', port: 0 }, logger })
  t.teardown(async () => {
    await web.close()
    await agent.stop()
  })
  await web.ready()
  const port = () => web.port('api?peer=west')!
  /** Starts a server with this leaf and makes it the upstream's only endpoint. */
  const serve = async (leaf: Minted, options: TlsOptions = {}) => {
    const met: Met[] = []
    const sockets = new Set<Socket>()
    const server = createServer({
      cert: leaf.certPem,
      key: leaf.keyPem,
      requestCert: true,
      rejectUnauthorized: false,
      ALPNProtocols: ['http/1.1', 'h2'],
      ...options,
    })
    server.on('connection', socket => sockets.add(socket))
    server.on('secureConnection', socket => {
      const client = socket.getPeerCertificate()
      const one: Met = {
        servername: socket.servername as string,
        alpn: socket.alpnProtocol,
        protocol: socket.getProtocol(),
        client: client.subjectaltname,
        serial: client.serialNumber,
        said: '',
        socket,
      }
      met.push(one)
      socket.on('error', () => {})
      socket.on('data', (chunk: Buffer) => {
        one.said += chunk.toString()
        if (one.said.endsWith('\r\n\r\n')) socket.write('HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok')
      })
    })
    server.on('tlsClientError', () => {})
    await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
    t.teardown(() => {
      server.close()
      for (const socket of sockets) socket.destroy()
    })
    const listening = (server.address() as AddressInfo).port
    agent.tell(proxyId, [['endpoints', 'api-endpoints', { endpoints: [endpointAt(listening)] }]])
    await until(async () => (await call(web.admin!.port, '/plan')).body.includes(`"e${listening}"`))
    return { met, server }
  }
  return { mint, eastRoot, westRoot, agent, proxyId, web, port, serve }
}

const unreachable = {
  status: 503,
  body: 'upstream connect error or disconnect/reset before headers. reset reason: remote connection failure',
}
const brief = ({ status, body }: { status: number; body: string }) => ({ status, body })

t.test(
  'the service itself and its gateway are believed, over TLS 1.2 as well; they are told the SNI, the leaf and the protocol',
  async t => {
    const { mint, westRoot, port, serve } = await start(t)
    for (const [uri, options] of [
      [apiId, {}],
      [westGatewayId, { maxVersion: 'TLSv1.2' }],
    ] as const) {
      const { met } = await serve(await mint.leaf(westRoot, { san: `URI:${uri}` }), options)
      const answer = await call(port(), '/x', {
        headers: { 'x-forwarded-client-cert': 'By=x;URI=spiffe://forged', x_forwarded_client_cert: 'By=y', other: 'kept' },
      })
      t.strictSame(brief(answer), { status: 200, body: 'ok' })
      const { servername, alpn, protocol, client, said } = met[0]!
      const expected = {
        servername: apiSni,
        alpn: 'http/1.1',
        protocol: 'maxVersion' in options ? 'TLSv1.2' : 'TLSv1.3',
        client: `URI:${webId}`,
      }
      t.strictSame({ servername, alpn, protocol, client }, expected)
      t.match(said, /other: kept/)
      t.notMatch(said, /forged|By=/)
    }
  },
)

t.test('another service of the same cluster is not believed, and hears not one byte of the request', async t => {
  const { mint, westRoot, port, serve } = await start(t)
  const { met } = await serve(await mint.leaf(westRoot, { san: `URI:${dbId}` }))
  t.strictSame(brief(await call(port(), '/secret')), unreachable)
  t.strictSame(met.map(one => one.said).join(''), '')
})

t.test('a server whose certificate is of our own CA, of a stranger, or signed by a leaf is not believed', async t => {
  const { mint, eastRoot, westRoot, port, serve } = await start(t)
  const leaf = await mint.leaf(westRoot, { san: `URI:${apiId}`, bare: true })
  const forged = await mint.leaf(leaf, { san: `URI:${apiId}` })
  const leaves = [
    await mint.leaf(eastRoot, { san: `URI:${apiId}` }),
    await mint.leaf(await mint.root(westDomain), { san: `URI:${apiId}` }),
    mint.chained(forged, leaf),
  ]
  for (const each of leaves) {
    const { met } = await serve(each)
    t.strictSame(brief(await call(port(), '/secret')), unreachable)
    t.strictSame(met.map(one => one.said).join(''), '')
  }
})

t.test('a bytes upstream whose server is not believed resets the app', async t => {
  const { mint, westRoot, port, serve } = await start(t, 'tcp')
  const { met } = await serve(await mint.leaf(westRoot, { san: `URI:${dbId}` }))
  t.strictSame(await converse(port(), 'secret'), { heard: '', error: 'ECONNRESET' })
  t.strictSame(met.map(one => one.said).join(''), '')
})

t.test('a renewed leaf opens a new session and the old one is not used again', async t => {
  const { mint, eastRoot, westRoot, agent, proxyId, port, serve } = await start(t)
  const { met } = await serve(await mint.leaf(westRoot, { san: `URI:${apiId}` }))
  for (let i = 0; i < 2; i += 1) await call(port(), '/x')
  t.equal(met.length, 1)
  const next = await mint.root(eastDomain)
  agent.root = next
  agent.tell(proxyId, [['roots', names.localRoots, { trustDomain: eastDomain, peer: '', exportedPartition: '', pems: [next.certPem] }]])
  await until(() => met[0]!.socket.destroyed)
  await call(port(), '/x')
  t.equal(met.length, 2)
  t.not(met[1]!.serial, met[0]!.serial)
  t.not(eastRoot.certPem, next.certPem)
})

t.test('a session whose server is no longer accepted is closed at once', async t => {
  const { mint, westRoot, agent, proxyId, port, serve } = await start(t)
  const { met } = await serve(await mint.leaf(westRoot, { san: `URI:${apiId}` }))
  await call(port(), '/x')
  agent.tell(proxyId, [['upstream', 'api?peer=west', { ...upstreamOf('api', 'http', apiSni, apiId), spiffeIds: [westGatewayId] }]])
  await until(() => met[0]!.socket.destroyed)
  t.strictSame(brief(await call(port(), '/x')), unreachable)
})

t.test('an endpoint whose server was withdrawn during the handshake is dialled again', async t => {
  const { mint, westRoot, agent, proxyId, web, port, serve } = await start(t)
  const accept = async (spiffeIds: string[]) => {
    agent.tell(proxyId, [['upstream', 'api?peer=west', { ...upstreamOf('api', 'http', apiSni, apiId), spiffeIds }]])
    await until(async () => (await call(web.admin!.port, '/plan')).body.includes(dbId) === spiffeIds.includes(dbId))
  }
  // As a gateway whose redirect is deleted: the first connection still leads to db.
  const db = await mint.leaf(westRoot, { san: `URI:${dbId}` })
  const servernames: string[] = []
  const { met } = await serve(await mint.leaf(westRoot, { san: `URI:${apiId}` }), {
    SNICallback: callbackify(async (servername: string) => {
      if (servernames.push(servername) > 1) return undefined
      await accept([apiId])
      return createSecureContext({ cert: db.certPem, key: db.keyPem })
    }),
  })
  await accept([apiId, dbId])
  t.match(await call(port(), '/x'), { status: 200, body: 'ok' })
  const asked = met.filter(({ said }) => said !== '')
  t.strictSame(
    asked.map(({ socket }) => socket.getX509Certificate()!.subjectAltName),
    [`URI:${apiId}`],
  )
})

t.test('an upstream that goes away is named once in the log', async t => {
  const lines: string[] = []
  const { agent, proxyId, web } = await start(t, 'http', createLogger({ stream: { write: (line: string) => void lines.push(line) } }))
  agent.tell(proxyId, [['upstream', 'api?peer=west', null]])
  await until(() => web.port('api?peer=west') === undefined)
  const told = lines
    .map(line => JSON.parse(line) as { level: string; upstream?: string; msg: string })
    .filter(each => each.upstream !== undefined)
  t.match(told, [{ level: 'warn', upstream: 'api?peer=west', msg: /^closed the port of an upstream: / }])
  t.equal(told.length, 1)
})

t.test('a peer whose roots are gone loses its sessions at once', async t => {
  const { mint, westRoot, agent, proxyId, port, serve } = await start(t)
  const { met } = await serve(await mint.leaf(westRoot, { san: `URI:${apiId}` }))
  await call(port(), '/x')
  agent.tell(proxyId, [['roots', 'west', null]])
  await until(() => met[0]!.socket.destroyed)
  t.equal((await call(port(), '/x')).status, 503)
})

t.test('among many upstreams, an unused one has no metrics, and its first call follows the current plan', async t => {
  const { mint, westRoot, agent, proxyId, web, serve } = await start(t)
  const upstream = upstreamOf('api', 'http', apiSni, apiId)
  agent.tell(
    proxyId,
    Array.from({ length: 40 }, (_, i) => ['upstream', `other${i}`, upstream] as const),
  )
  const callOther = async (i: number) => (await call(web.port(`other${i}`)!, '/')).status
  const measured = async () => [...new Set((await call(web.admin!.port, '/metrics')).body.match(/other\d+/g))]
  await until(() => web.port('other39') !== undefined)
  await serve(await mint.leaf(westRoot, { san: `URI:${apiId}` }))
  t.strictSame(await measured(), [], 'no unused upstream has a series')
  t.equal(await callOther(1), 200, 'an endpoint that was added meanwhile is used')
  t.strictSame(await measured(), ['other1'], 'the called upstream has series')

  const pems = [(await mint.root(westDomain)).certPem]
  agent.tell(proxyId, [['roots', 'west', { trustDomain: westDomain, peer: 'west', exportedPartition: '', pems }]])
  await until(async () => (await callOther(1)) === 503)
  t.equal(await callOther(2), 503, 'a root that was removed meanwhile is not trusted')
})
