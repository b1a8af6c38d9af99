/**
 * `isthmus why --live` in one cluster of real parts in this process: an agent with its API, sidecars, and servers that are not who they
 * should be. Each failure is real; what is explained is compared with what happens.
 */
import { createPrivateKey } from 'node:crypto'
import { createServer as createTlsServer } from 'node:tls'
import { createServer, type AddressInfo } from 'node:net'
import t, { type Test } from 'tap'
import { leafCertificate, type Validity } from '../../src/agent/identity/ca/certificate.ts'
import { keys } from '../../src/agent/state/catalog/keys.ts'
import type { ProbeReport } from '../../src/cli/commands/diagnostics/why/probe.ts'
import { silentLogger } from '../../src/lib/log.ts'
import { Peering } from '../../src/mesh/peering/peering.ts'
import { NodeService } from '../../src/mesh/catalog/service.ts'
import { names } from '../../src/mesh/snapshot/snapshot.ts'
import { externalSni } from '../../src/mesh/names/sni.ts'
import { meshGatewayId, serviceId } from '../../src/mesh/names/spiffe.ts'
import { startGateway } from '../../src/proxy/mesh-gateway.ts'
import { startSidecar } from '../../src/proxy/sidecar.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { AgentStandIn } from '../support/agent-stand-in.ts'
import { freePorts } from '../support/free-ports.ts'
import { Mint, type LeafOptions, type Minted } from '../support/mint.ts'
import { call, until, within } from '../support/processes.ts'
import { gatewaySelf, startHttpApp, westDomain } from '../support/scenes/proxy-scene.ts'
import { against } from './harness.ts'

/** Passing from the start: nobody waits for its own check to dial it. */
const up = { Checks: [{ Name: 'up', TTL: '1h', Status: 'passing' }] }
const admin = { host: '127.0.0.1', port: 0 }
const logger = silentLogger()

interface Explained {
  Verdict: string
  Code?: string
  Text: string
  Next?: string
  Steps: {
    Step: string
    State: string
    Code?: string
    Text: string
    Target?: string
    Details?: string[]
    From?: { Entry: string; Index: number }[]
  }[]
  Live?: ProbeReport
}

async function scene(t: Test) {
  const sidecarPorts = await freePorts(10)
  const agent = await agentWithHttp({ sidecarPorts: { min: sidecarPorts[0]!, max: sidecarPorts.at(-1)! } })
  const app = await startHttpApp()
  const mint = new Mint()
  t.teardown(async () => {
    app.close()
    await agent.close()
  })
  const put = async (path: string, body: object) => {
    const { status, text } = await call(agent.server.port, path, { method: 'PUT', body })
    t.equal(status, 200, text)
  }
  const ask = against(agent.url)
  const cli = (...args: string[]) => ask(args)
  const why = async (...args: string[]) => {
    const { stdout, stderr } = await cli('why', ...args, '--format', 'json')
    if (stdout === '') throw new Error(stderr)
    return JSON.parse(stdout) as Explained
  }
  const sidecar = async (service: string) => {
    const running = await startSidecar({ proxyId: `${service}-sidecar-proxy`, agent: { url: agent.url }, admin, logger })
    t.teardown(() => running.close())
    await within(`the sidecar of ${service} is ready`, running.ready())
    return running
  }
  return { agent, app, mint, put, cli, why, sidecar }
}

const amiss = ({ Steps }: Explained) => Steps.filter(each => each.State !== 'ok').map(each => `${each.Step} ${each.State} ${each.Code}`)

t.test('inside one cluster', async t => {
  const { app, put, cli, why, sidecar } = await scene(t)
  const [apiPort, grpcPort, shopPort] = (await freePorts(3)) as [number, number, number]
  const register = (Name: string, Port: number, Upstreams: object[] = []) =>
    put('/v1/agent/service/register', { Name, Port, Connect: { SidecarService: { Proxy: { Upstreams } } } })
  const write = (Kind: string, Name: string, more: object) => put('/v1/config', { Kind, Name, ...more })
  await write('service-defaults', 'api', { Protocol: 'http' })
  await register('api', app.port)
  await register('web', 9, [
    { DestinationName: 'api', LocalBindPort: apiPort },
    { DestinationName: 'shop', LocalBindPort: shopPort },
  ])
  await Promise.all([sidecar('api'), sidecar('web')])
  await until('a call arrives', async () => (await call(apiPort, '/')).status === 200)

  const allowed = await why('web', '->', 'api', '--live')
  t.same(allowed.Verdict, 'allow', 'the call is allowed')
  t.same(amiss(allowed), [], 'no step has a problem')
  t.same(allowed.Live!.agrees, true, 'the live test agrees')
  t.same(allowed.Live!.status, 200, 'the live request succeeds')
  t.same(
    allowed.Steps.map(each => each.Step),
    ['source', 'upstream', 'chain', 'endpoints', 'protocol', 'tls', 'trust', 'intentions'],
  )
  t.match(allowed.Text, 'no intention matches calls from web to api; the default allows it (default_intention_policy allow)')

  t.match(
    (await cli('why', 'web', 'api')).stdout,
    /\nallow: .+\nnext: if the call fails nevertheless, test it with --live, on the host of the sidecar of web\n$/,
  )
  await write('service-resolver', 'api', { RequestTimeout: '1ms' })
  const late = await until('the call is too late', async () => {
    const { Live } = await why('web', 'api', '--live')
    return Live!.status === 504 && Live!
  })
  t.match(late, { verdict: 'unreachable', outcome: /^answered with 504: the request timed out$/, differs: /\(change RequestTimeout / })
  await write('service-resolver', 'api', {})
  await until('there is time again', async () => (await call(apiPort, '/')).status === 200)

  await write('service-intentions', 'api', {
    Sources: [
      { Name: 'web', Action: 'deny' },
      { Name: '*', Action: 'allow' },
    ],
  })
  await until('it is denied', async () => (await call(apiPort, '/')).status === 403)
  const denied = await why('web -> api', '--live')
  t.match(denied, { Verdict: 'deny', Code: 'denied', Text: 'web => api denies it', Live: { verdict: 'deny', status: 403, agrees: true } })
  t.match(denied.Live!.outcome, 'answered with 403; web => api', 'the sidecar itself names the same rule')
  const { stdout } = await cli('why', 'web', 'api')
  t.match(
    stdout,
    /\n {7}\* web => api \(precedence 9\) denies every call \[service-intentions\/api @\d+\]\n {7}- \* => api \(precedence 8\) a more specific intention applies/,
  )
  const next = /\ndeny: web => api denies it\nnext: allow it in service-intentions\/api: (\{.*\})\n$/.exec(stdout)![1]!
  const Sources = [
    { Name: '*', Action: 'allow' },
    { Name: 'web', Action: 'allow' },
  ]
  t.same(JSON.parse(next), { Kind: 'service-intentions', Name: 'api', Sources }, 'the whole entry, with the others who may call')
  await write('service-intentions', 'api', { Sources: [{ Name: '*', Action: 'allow' }] })
  await until('it is allowed', async () => (await call(apiPort, '/')).status === 200)

  t.match(await why('nobody', 'api'), { Verdict: 'unreachable', Code: 'unknown-source', Text: 'no service nobody is registered' })
  t.match(await why('web', 'api@mars'), { Code: 'upstream-missing', Steps: [Object, Object, { Step: 'peering', Code: 'unknown-peer' }] })
  t.match(await why('web', 'shop', '--live'), { Code: 'no-endpoint', Live: { verdict: 'unreachable' } })

  // What the app means by its bytes is not what the other side reads.
  const Config = { protocol: 'grpc' }
  await register('web', 9, [{ DestinationName: 'api', LocalBindPort: grpcPort, Config }])
  await until('the other port is there', () =>
    call(grpcPort, '/').then(
      () => true,
      error => !/REFUSED/.test(String(error)),
    ),
  )
  const mismatch = await why('web', 'api', '--live')
  t.match(mismatch, { Verdict: 'unreachable', Code: 'protocol-mismatch', Text: 'the caller uses grpc, but api is configured as http' })
  t.match(mismatch.Live, { verdict: 'unreachable', agrees: true })

  await register('web', 9, [{ DestinationName: 'api', LocalBindPort: apiPort }])
  await until('the port is there again', () =>
    call(apiPort, '/').then(
      ({ status }) => status === 200,
      () => false,
    ),
  )
  app.close()
  const gone = await why('web', 'api', '--live')
  t.match(gone, { Verdict: 'allow', Live: { verdict: 'unreachable', status: 503, code: 'app-unreachable', agrees: false } })
  t.match(
    gone.Live!.differs,
    /expected allow .* but the result is unreachable; the sidecar answers, but cannot reach the app at 127\.0\.0\.1:\d+$/,
  )

  for (const [args, error] of [
    [['web'], /Missing source or destination.*\nFor all that may call web: isthmus intention match web$/m],
    [['web', 'api', '--bogus'], /unknown option '--bogus'/],
    [['web', 'api', 'GET', 'x'], /is not a path/],
    [['web', 'api', 'GET', '/a\u0001b'], /not allowed in a request/],
    [['web', 'api', 'G(T', '/'], /not an HTTP method/],
    [['web', 'api', ...Array.from({ length: 65 }, () => '--header=a:b')], /Too many headers/],
    [['web@a', 'api@b'], /does not pass through this cluster/],
    [['web', 'api@b', '--peer', 'c'], /Two peers are named/],
    [['web', 'api', '--header', 'x'], /not a header/],
    [['web', '@'], /is not a valid destination/],
  ] as const) {
    const { code, stderr } = await cli('why', ...args)
    t.equal(code, 1)
    t.match(stderr, error)
  }
})

t.test('routes, splits and failover are followed to each target', async t => {
  const { app, put, why, sidecar } = await scene(t)
  const [shopPort] = (await freePorts(1)) as [number]
  const write = (Kind: string, Name: string, more: object) => put('/v1/config', { Kind, Name, ...more })
  await write('proxy-defaults', 'global', { Config: { protocol: 'http' } })
  for (const Name of ['v1', 'v2', 'spare'])
    await put('/v1/agent/service/register', { Name, Port: app.port, Connect: { SidecarService: up } })
  await put('/v1/agent/service/register', {
    Name: 'web',
    Port: 9,
    Connect: { SidecarService: { Proxy: { Upstreams: [{ DestinationName: 'shop', LocalBindPort: shopPort }] } } },
  })
  await Promise.all(['v1', 'v2', 'spare', 'web'].map(sidecar))
  await write('service-splitter', 'shop', {
    Splits: [
      { Weight: 75, Service: 'v1' },
      { Weight: 25, Service: 'v2' },
    ],
  })
  await write('service-router', 'shop', {
    Routes: [
      { Match: { HTTP: { PathExact: '/old' } }, Destination: { Service: 'gone' } },
      { Match: { HTTP: { PathPrefix: '/s' } }, Destination: { Service: 'shop', NumRetries: 4_000_000_000, RetryOn: ['5xx'] } },
    ],
  })
  await write('service-resolver', 'gone', { Failover: { '*': { Service: 'spare' } } })
  await until('calls are split', async () => (await call(shopPort, '/s')).status === 200)
  const split = await why('web', 'shop', 'GET', '/s/x')
  t.same(split.Verdict, 'allow', 'the split call is allowed')
  t.same(amiss(split), [], 'no step has a problem')
  t.same(
    split.Steps.filter(each => each.Step === 'split').map(each => [each.Target, each.Text]),
    [
      ['v1', '75% of requests take service-splitter/shop[0]'],
      ['v2', '25% of requests take service-splitter/shop[1]'],
    ],
  )
  t.match(
    split.Steps.find(each => each.Step === 'route'),
    {
      Text: 'service-router/shop[1] matches',
      From: [{ Entry: 'service-router/shop[1]' }],
      Details: ['retries 10 times (4000000000 configured, which is above the maximum), also on status 500-599'],
    },
  )
  await write('service-intentions', 'v2', { Sources: [{ Name: 'web', Action: 'deny' }] })
  t.match(await why('web', 'shop', 'GET', '/s'), { Verdict: 'depends', Text: /v1: allow, v2: deny/ })
  const failed = await why('web', 'shop', 'GET', '/old', '--live')
  t.match(failed, { Verdict: 'allow', Live: { status: 200, agrees: true } })
  t.same(amiss(failed), ['resolver warning failed-over'])
  t.match(failed.Steps.find(each => each.Step === 'resolver')?.Text, /has failed over to spare/)
})

t.test('a tcp service whose endpoint stays silent is unreachable, although the sidecar accepts the connection', async t => {
  const { put, cli, sidecar } = await scene(t)
  const [dbPort] = (await freePorts(1)) as [number]
  // Silent for longer than the probe watches its connection to the sidecar.
  const silent = createServer(socket => void setTimeout(() => socket.destroy(), 1000).unref())
  await new Promise<void>(resolve => silent.listen(0, '127.0.0.1', resolve))
  t.teardown(() => void silent.close())
  const { port } = silent.address() as AddressInfo
  await put('/v1/agent/service/register', { Name: 'db', Port: 9, Connect: { SidecarService: { Port: port, ...up } } })
  const Upstreams = [{ DestinationName: 'db', LocalBindPort: dbPort }]
  await put('/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: { Proxy: { Upstreams } } } })
  await sidecar('web')
  const { stdout } = await cli('why', 'web', 'db', '--live')
  t.match(stdout, /\n {2}DIFFERS: expected allow .* but the result is unreachable; /)
  t.match(stdout, `\nnext: check that the sidecar listens on 127.0.0.1:${port}\n`, 'no firewall is suspected on loopback')
})

t.test('a tcp service whose app is stopped', async t => {
  const { put, why, sidecar } = await scene(t)
  const [LocalBindPort, Port] = (await freePorts(2)) as [number, number]
  await put('/v1/agent/service/register', { Name: 'db', Port, Connect: { SidecarService: up } })
  const Upstreams = [{ DestinationName: 'db', LocalBindPort }]
  await put('/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: { Proxy: { Upstreams } } } })
  await Promise.all([sidecar('db'), sidecar('web')])
  const differs = await until('the connection is closed', async () => (await why('web', 'db', '--live')).Live!.differs)
  t.match(differs, `the sidecar answers, so the app at 127.0.0.1:${Port} is down`)
})

t.test('a server that is not who it should be', async t => {
  const { agent, mint, put, why, sidecar } = await scene(t)
  const { trustDomain } = agent.parts.ca
  const foreign = await mint.root(trustDomain)
  const serve = async (service: string, wish: Partial<LeafOptions>, validity?: Validity) => {
    const spiffeId = serviceId(trustDomain, 'dc1', service)
    const leaf = await mint.leaf(foreign, { san: `URI:${spiffeId}`, ...wish })
    if (validity) {
      // openssl dates a certificate from now on.
      const signer = { commonName: 'foreign', key: createPrivateKey(foreign.keyPem) }
      leaf.certPem = leafCertificate({ serial: 1, spiffeId, publicKey: createPrivateKey(leaf.keyPem), signer, validity })
    }
    const server = createTlsServer({ cert: leaf.certPem, key: leaf.keyPem }, socket => socket.on('error', () => {}))
    server.on('tlsClientError', () => {})
    await new Promise<void>(resolve => server.listen(0, '127.0.0.1', resolve))
    t.teardown(() => new Promise(resolve => server.close(resolve)))
    const { port } = server.address() as AddressInfo
    await put('/v1/agent/service/register', { Name: service, Port: 1, Connect: { SidecarService: { ...up, Port: port } } })
  }
  await serve('expired', { days: -1 })
  await serve('early', {}, { notBeforeMs: Date.now() + 3_600_000, notAfterMs: Date.now() + 7_200_000 })
  await serve('forged', {})
  const [one, two, three] = (await freePorts(3)) as [number, number, number]
  const Upstreams = [
    { DestinationName: 'early', LocalBindPort: three },
    { DestinationName: 'expired', LocalBindPort: one },
    { DestinationName: 'forged', LocalBindPort: two },
  ]
  await put('/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  await put('/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: { Proxy: { Upstreams } } } })
  await sidecar('web')
  for (const [name, code, text] of [
    [
      'early',
      'certificate-not-yet-valid',
      /whose certificate is not valid before 20.*: the clock of this host \(20.*\) or of the server is wrong$/,
    ],
    ['expired', 'certificate-expired', /whose certificate expired at/],
    ['forged', 'wrong-identity', /whose certificate is not signed by a root of .* \(untrusted\)/],
  ] as const) {
    const found = await why('web', name, '--live')
    t.match(found.Live, { verdict: 'unreachable', status: 503, code, agrees: false }, name)
    t.match(found.Live!.endpoints[0]!.text, text)
    t.match(found.Live!.differs, /expected allow/)
  }
})

t.test('a server name that a gateway does not serve, and one that no peer may claim', async t => {
  const { agent, mint, put, why, sidecar } = await scene(t)
  const westRoot = await mint.root(westDomain)
  const gateway = await gatewayServing(t, mint, westRoot, externalSni('other', 'us', westDomain))
  const write = async (key: string, value: object) => {
    const { revision } = await agent.store.txn({ ops: [{ op: 'put', key, value: Buffer.from(JSON.stringify(value)) }] })
    await agent.parts.tables.reached(revision)
  }
  await write(keys.peering('west'), Peering.parse({ id: 'w', name: 'west', state: 'ESTABLISHING' }))
  await write(keys.trustBundle('west'), { peer: 'west', trustDomain: westDomain, rootPems: [westRoot.certPem], exportedPartition: '' })
  const imported = async (service: string, sni: string) => {
    const peerMeta = { sni: [sni], spiffeId: [serviceId(westDomain, 'west', service), meshGatewayId(westDomain, 'west')], protocol: 'http' }
    const proxy = {
      id: `${service}-proxy`,
      service: `${service}-sidecar-proxy`,
      kind: 'connect-proxy',
      address: '127.0.0.1',
      port: gateway.port('wan')!,
    }
    const instance = NodeService.parse({
      ...proxy,
      peerName: 'west',
      connect: { peerMeta },
      proxy: { mode: '', meshGateway: {}, expose: {}, destinationServiceName: service },
    })
    const node = agent.parts.tables.nodes().value[0]!
    await agent.parts.catalog.replaceImported('west', `${service}-sidecar-proxy`, [{ node, service: instance, checks: [] }], 1)
  }
  await imported('api', externalSni('api', 'us', westDomain))
  await imported('evil', externalSni('api', 'us', agent.parts.ca.trustDomain))
  const [one, two] = (await freePorts(2)) as [number, number]
  const Upstreams = [
    { DestinationName: 'api', DestinationPeer: 'west', LocalBindPort: one },
    { DestinationName: 'evil', DestinationPeer: 'west', LocalBindPort: two },
  ]
  await put('/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: { Proxy: { Upstreams } } } })
  await sidecar('web')
  const unserved = await why('web', 'api@west', '--live')
  t.match(unserved, { Verdict: 'unknown', Code: 'peering-stale', Live: { verdict: 'unreachable', status: 503, code: 'wrong-sni' } })
  t.match(unserved.Live!.differs, /closes the connection for server name api\.default\.default\.us\.external\./)
  t.match(await why('web', 'evil', '--peer', 'west', '--live'), {
    Verdict: 'unreachable',
    Code: 'wrong-sni',
    Live: { verdict: 'unreachable', status: 503 },
  })
})

/** A mesh gateway of west that serves one name. */
async function gatewayServing(t: Test, mint: Mint, westRoot: Minted, sni: string) {
  const west = new AgentStandIn(mint, westRoot)
  await west.start()
  west.tell('gateway', [
    ['self', 'gateway', gatewaySelf()],
    ['roots', names.localRoots, { trustDomain: westDomain, peer: '', exportedPartition: '', pems: [westRoot.certPem] }],
    ['exported', sni, { sni, service: 'other', peer: 'us', endpoints: 'other' }],
    ['endpoints', 'other', { endpoints: [] }],
  ])
  const gateway = await startGateway({ proxyId: 'gateway', agent: { url: west.url }, admin, logger })
  await gateway.ready()
  t.teardown(async () => {
    await gateway.close()
    await west.stop()
  })
  return gateway
}
