// Shares, quotas and fairness with real processes: west serves api (http, two workers), rpc (grpc) and db (tcp) to two peers.
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { connect as connectHttp2, createServer as createHttp2Server } from 'node:http2'
import { Agent, get } from 'node:https'
import { connect, createServer as createTcpServer, type AddressInfo, type Socket } from 'node:net'
import { Duplex } from 'node:stream'
import { text } from 'node:stream/consumers'
import { connect as connectTls } from 'node:tls'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { exchange, registerWeb } from '../../support/scenes/two-clusters.ts'

const held: { end(): unknown }[] = []
const release = () => held.splice(0).forEach(each => each.end())
const serve = ({ url }: { url?: string | undefined }, response: any) =>
  void (url === '/hold' ? held.push(response) : response.end(url === '/big' ? 'x'.repeat(1e6) : 'ok'))
const apps = {
  api: ['http', createServer(serve)],
  one: ['http', createServer(serve)],
  rpc: ['grpc', createHttp2Server({ settings: { maxConcurrentStreams: 2 } }, serve)],
  db: ['tcp', createTcpServer(socket => socket.on('error', () => {}).pipe(socket))],
} as const
const west = await ClusterProcess.startInsecure('west')
t.teardown(() => west.stop())
const config = (entry: object) => west.api('PUT', '/v1/config', entry)
const cli = (words: string) => west.cli(...words.split(' '))
const must = async (words: string) => {
  const result = await cli(words)
  if (result.code !== 0) throw new Error(`${words}: ${result.stderr}`)
  return result
}
const [gatewayPort] = (await freePorts(1)) as [number]
await west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${gatewayPort}`)
for (const [name, [protocol, app]] of Object.entries(apps)) {
  await once(app.listen(0, '127.0.0.1').unref(), 'listening')
  const flags = `--as ${name} --port ${(app.address() as AddressInfo).port} --protocol ${protocol} --workers ${name === 'api' ? 2 : 1} --drain-time 0`
  await west.proxy(name, 'sidecar', ...flags.split(' '))
}

async function partner(PeerName: string) {
  const cluster = await ClusterProcess.startInsecure(PeerName)
  t.teardown(() => cluster.stop())
  await cluster.api('POST', '/v1/peering/establish', {
    PeerName: 'west',
    ...((await west.api('POST', '/v1/peering/token', { PeerName })).json as object),
  })
  const [api, one, rpc, db] = (await freePorts(4)) as [number, number, number, number]
  const ports = { api, one, rpc, db }
  const Config = { limits: { max_concurrent_requests: 2000, max_pending_requests: 2000 } }
  await registerWeb(
    cluster,
    Object.entries(ports).map(([DestinationName, LocalBindPort]) => ({ DestinationName, DestinationPeer: 'west', LocalBindPort, Config })),
  )
  await cluster.proxy('web', 'sidecar', '--for', 'web', '--drain-time', '0')
  return { cluster, ...ports }
}
const [east, north] = [await partner('east'), await partner('north')]
const status = (port: number, path = '/', method = 'GET') =>
  call(port, path, { method }).then(
    each => each.status,
    () => 0,
  )
const becomes = (port: number, wanted: number, path?: string) =>
  until(`status ${wanted}`, async () => (await status(port, path)) === wanted)
/** Resolves when each request is either at the app or answered. */
async function hold(count: number, send: () => Promise<unknown>) {
  const answers: unknown[] = []
  const all = Array.from({ length: count }, () => send().then(each => answers.push(each)))
  await until('all have arrived', async () => answers.length + held.length === count)
  return { refused: [...answers], end: () => (release(), Promise.all(all)) }
}
function grpcClient(port: number) {
  const session = connectHttp2(`http://127.0.0.1:${port}`).on('error', () => {})
  t.teardown(() => session.destroy())
  return async (path = '/') =>
    (await once(session.request({ ':method': 'POST', ':path': path, 'content-type': 'application/grpc' }).end().resume(), 'response'))[0]
}
async function openDb(port: number) {
  const socket = connect(port, '127.0.0.1').on('error', () => {})
  socket.write('x')
  await once(socket, 'data')
  return socket
}

await t.test('share exports and allows atomically, and leaves other callers alone', async t => {
  await must('intention create --deny job api')
  const entries = async () => (await west.api('GET', '/v1/config/')).text
  const before = await entries()
  t.equal(
    (await must('share api --with web@east --dry-run')).stdout,
    '+ exported-services/default: api to east\n+ service-intentions/api: web@east (all)\nDry run: nothing was changed.\n',
  )
  t.match(await cli('share api db --with web@east --path /v1'), { code: 1, stderr: /db is tcp/ })
  t.match(await cli('share api d* --with web@east'), { code: 1, stderr: /wildcard/ })
  t.match(await cli('share api --with web'), { code: 1, stderr: /SERVICE@PEER/ })
  t.equal(await entries(), before)
  await Promise.all(['east', 'north'].map(peer => must(`share api one rpc db --with web@${peer}`)))
  for (const each of [east, north]) {
    for (const port of [each.api, each.one]) await becomes(port, 200)
    await until('db answers', async () => (await exchange(each.db, 'x')) === 'x')
  }
  t.match((await must('intention get job api')).stdout, /deny/)
  t.match((await cli('intention create web@east api')).stderr, /isthmus share api --with web@east/)

  await must('share one --with web@east --path /v1 --method get')
  await becomes(east.one, 403)
  t.strictSame(
    await Promise.all([status(east.one, '/v1'), status(east.one, '/v1/a'), status(east.one, '/v1-admin'), status(east.one, '/v1', 'POST')]),
    [200, 200, 403, 403],
  )
  await must('share one --with web@east --for 30d')
  t.match((await must('share one')).stdout, /one +web@east +GET \/v1, GET \/v1\/\* +- +2\d{3}-.*\none +web@north +all +- +never/)
  await must('share one --with web@east --method POST')
  await until('POST passes', async () => (await status(east.one, '/v1', 'POST')) === 200)
  t.strictSame([await status(east.one, '/v1'), await status(east.one, '/v2', 'POST')], [403, 403], 'a new method keeps the paths')
  await must('share one --with web@east --replace')
  await becomes(east.one, 200)
})

await t.test('a write that omits a restriction keeps it, and an empty value removes it', async t => {
  await must('share books --with *@east --rate 5/s --for 30d')
  await must('peering limit --name east --connections 900')
  const listed = async () => (await must('share books')).stdout
  const restricted = await listed()
  t.match(restricted, /5\/s; peer: 900 connections +2/)
  const asConsul = (key: string, value: unknown) => (/^(?:ExpiresAt|Limits|PeerLimits)$/.test(key) ? undefined : value)
  const write = async (text: string, type = 'hcl') => {
    writeFileSync(`${west.directory}/entry.${type}`, text)
    return (await must(`config write ${west.directory}/entry.${type}`)).stderr
  }
  for (const path of ['service-intentions/books', 'mesh/mesh']) {
    const entry = { ...((await west.api('GET', `/v1/config/${path}`)).json as object), Meta: { edited: 'yes' } }
    t.match(await write(JSON.stringify(entry, asConsul), 'json'), /this write keeps the limits of .*east; to remove that, write/)
  }
  t.equal(await listed(), restricted)
  t.match((await must('share books --with web@east --dry-run')).stderr, 'expiry of *@east at books do not apply')
  const source = (members: string) => write(`Kind = "service-intentions"\nName = "books"\nSources = [{ Action = "allow", ${members} }]`)
  t.match(await source('Name = "*", Peer = "east", Limits = {}'), 'this removes the limits of *@east')
  await write('Kind = "mesh"\nPeerLimits = []')
  t.match(await listed(), /all +- +2/)
  await source('Name = "*", Peer = "east", ExpiresAt = ""')
  t.match(await listed(), /all +- +never/)

  await source('Name = "*", Peer = "east", ExpiresAt = "2020-01-01T00:00:00Z"')
  await until('expired', async () => (await listed()).includes('expired'))
  t.match(await source('Name = "*", Peer = "east"'), 'keeps the expiry')
  t.match(await cli('share books --with *@east'), { code: 1, stderr: /expired at.*--for 30d/ })

  await source('Name = "job", Limits = { RequestsPerSecond = 5 }')
  await west.api('PUT', '/v1/connect/intentions/exact?source=job&destination=books', { Action: 'allow' })
  t.match((await must('config delete --kind service-intentions --name books')).stderr, 'this removes the limits of job')
})

await t.test('check passes on both sides', async t => {
  await must(`snapshot save ${west.directory}/backup`)
  t.match((await cli('check')).stdout, /ok +the latest one.*peer east\n +ok +the peering is ACTIVE.*ok +db for web@north has a gateway/s)
  t.match((await east.cluster.cli('check')).stdout, /warning +No backup is on record.*ok +db@west is reachable through 127.0.0.1/s)
})

await t.test('a quota holds across workers, and only for its caller', async t => {
  const { stdout } = await must('share api --with web@east --rate 1/h --burst 40')
  t.match(stdout, '1/h (burst 40) per instance')
  t.match((await must('why web@east api')).stdout, /limited to .* per instance by Limits of the intention peer:east\/web => api/)
  await becomes(east.api, 429)
  t.match(await call(east.api, '/'), { text: /over the limit of this caller/, headers: { 'retry-after': /^\d{4}/ } })
  // New connections reach either worker.
  for (let round = 0; round < 3; round += 1) {
    await east.cluster.restartProxy('web')
    t.strictSame(new Set(await Promise.all(Array.from({ length: 20 }, () => status(east.api)))), new Set([429]))
  }
  t.equal(await status(north.api), 200)
  await must('share api --with web@east --rate 0')
  await becomes(east.api, 200)
})

await t.test('the requests of a caller are summed over workers', async t => {
  const counted = async () => {
    const { text } = await call(west.adminPort('api'), '/metrics')
    return [...text.matchAll(/^isthmus_proxy_caller_requests_total\{.*peer="north".*class="2xx".* (\d+)$/gm)].map(([, count]) =>
      Number(count),
    )
  }
  const [before] = await counted()
  const leaf = (await north.cluster.api('GET', '/v1/agent/connect/ca/leaf/web')).json as Record<string, string>
  const { TrustDomain } = (await west.api('GET', '/v1/connect/ca/roots')).json as Record<string, string>
  const identity = { cert: leaf['CertPEM'], key: leaf['PrivateKeyPEM'], rejectUnauthorized: false }
  // A connection for each, to reach both workers.
  const send = () => {
    const socket = connectTls(gatewayPort, '127.0.0.1', { ...identity, servername: `api.default.default.north.external.${TrustDomain}` })
    socket.write('GET / HTTP/1.1\r\nHost: api\r\nConnection: close\r\n\r\n')
    return once(socket.resume(), 'close')
  }
  await Promise.all(Array.from({ length: 60 }, send))
  await until('all are counted', async () => (await counted())[0]! >= before! + 60)
  t.strictSame(await counted(), [before! + 60])
})

await t.test('the concurrency of a peer is limited for http, grpc and tcp', async t => {
  await must('peering limit --name east --concurrency 1')
  for (const name of ['one', 'rpc', 'db'])
    await until('applied', async () => /maxConcurrentRequests": ?1\b/.test((await call(west.adminPort(name), '/plan')).text))
  const http = await hold(3, () => status(east.one, '/hold'))
  t.strictSame(http.refused, [429, 429], 'the requests over the limit are refused')
  t.equal(await status(north.one), 200, 'another peer is not limited')
  await http.end()
  const send = grpcClient(east.rpc)
  const grpc = await hold(2, () => send('/hold'))
  t.match(grpc.refused, [{ 'grpc-status': '8', 'retry-after': '1' }])
  await grpc.end()
  const socket = await openDb(east.db)
  t.not(await exchange(east.db, 'x').catch(() => ''), 'x')
  socket.destroy()
  await until('its place is free', async () => (await exchange(east.db, 'x')) === 'x')
  t.match((await must('peering limit --name east --concurrency 0')).stdout, /none/)
})

const defaults = async (more: object, mark: RegExp) => {
  await config({ Kind: 'service-defaults', Name: 'one', Protocol: 'http', ...more })
  await until('applied', async () => mark.test((await call(west.adminPort('one'), '/plan')).text))
}

await t.test('one peer cannot exhaust MaxInboundConnections, RateLimits or the streams to an app', async t => {
  await defaults({ MaxInboundConnections: 30 }, /maxInboundConnections": ?30/)
  const first = await hold(40, () => status(east.one, '/hold'))
  t.equal(held.length, 20, 'one peer holds at most 20 of the 30 connections')
  t.equal(await status(north.one), 200, 'another peer still gets through')
  await first.end()
  const second = await hold(20, () => status(north.one, '/hold'))
  t.strictSame(second.refused, [], 'idle streams do not count')
  await second.end()

  const slow = { RequestsPerSecond: 0.001, RequestsMaxBurst: 6 }
  await defaults({ RateLimits: { InstanceLevel: { ...slow, Routes: [{ ...slow, PathPrefix: '/admin' }] } } }, /rateLimits/)
  await becomes(east.one, 429, '/admin')
  t.equal(await status(east.one, '/%61dmin'), 429, "the route's limit also applies to an encoded path")
  t.equal(await status(east.one), 200, 'other paths still succeed')
  await becomes(east.one, 429)
  t.strictSame([await status(north.one), await status(north.one)], [200, 429], 'the other peer gets one more request, and is then limited')
  await defaults({}, /./)
  await becomes(east.one, 200)

  const send = grpcClient(east.rpc)
  const streams = await hold(100, () => send('/hold'))
  t.equal(held.length, 44, 'of 32 connections with 2 streams each')
  t.equal((await grpcClient(north.rpc)())['grpc-status'], undefined)
  await streams.end()
})

await t.test('a gateway that routes requests has a circuit breaker for each peer, and paces them', async t => {
  await must('peering limit --name north --bandwidth 5MB/s')
  await config({ Kind: 'service-router', Name: 'one', Routes: [{ Destination: { ResponseHeaders: { Set: { routed: 'yes' } } } }] })
  for (const each of [east, north]) {
    await until('routed', async () => (await call(each.one, '/')).headers['routed'] === 'yes')
    await each.cluster.restartProxy('web')
  }
  for (const port of [north.one, north.api]) t.equal((await call(port, '/big')).text.length, 1e6)
  const { end, refused } = await hold(1030, () => status(east.one, '/hold'))
  t.equal(refused.length > 0, true, 'the circuit breaker refuses some requests of the peer')
  t.equal(await status(north.one), 200, 'another peer still gets through')
  await end()
})

await t.test('a first bandwidth limit also reaches a peer that is connected to the routing gateway', async t => {
  const { CertPEM: cert, PrivateKeyPEM: key } = (await east.cluster.api('GET', '/v1/agent/connect/ca/leaf/web')).json as any
  const { TrustDomain } = (await west.api('GET', '/v1/connect/ca/roots')).json as any
  const servername = `one.default.default.east.external.${TrustDomain}`
  const agent = new Agent({ keepAlive: true, cert, key, servername, rejectUnauthorized: false })
  t.teardown(() => agent.destroy())
  const isReused = async () => {
    const request = get({ host: '127.0.0.1', port: gatewayPort, agent })
    await text((await once(request, 'response'))[0])
    return request.reusedSocket
  }
  await until('the connection is reused', isReused)
  await must('peering limit --name east --bandwidth 5MB/s')
  t.ok(await until('the caller moves to a new, paced connection', async () => !(await isReused())))
  t.ok(await until('and keeps that', isReused))
  await must('peering limit --name east --bandwidth 0')
})

await t.test('the gateway limits the connections of a peer; check names the result', async t => {
  await becomes(east.api, 200)
  await must('peering limit --name east --connections 1')
  await until('refused', async () => (await east.cluster.cli('check')).stdout.includes('closes the connection'))
  t.match(await east.cluster.cli('check'), { code: 1, stdout: /next: ask the operator of west/ })
  t.notMatch((await north.cluster.cli('check')).stdout, /closes the connection/)
  t.equal(await status(east.api), 200, 'open connections stay')
  await must('peering limit --name east --connections 0')
})

await t.test("unfinished handshakes with a peer's server name do not use up its connections", async t => {
  const { TrustDomain } = (await west.api('GET', '/v1/connect/ca/roots')).json as Record<string, string>
  // The gateway passes db through and terminates one, with pacing for north.
  for (const [peer, { cluster }, service] of [
    ['east', east, 'db'],
    ['east', east, 'one'],
    ['north', north, 'one'],
  ] as const) {
    await must(`peering limit --name ${peer} --connections 30`)
    await until('applied', async () => /maxConnections": ?30\b/.test((await call(west.adminPort('gateway'), '/plan')).text))
    const options = { servername: `${service}.default.default.${peer}.external.${TrustDomain}`, rejectUnauthorized: false }
    const sockets: Socket[] = []
    const dial = () =>
      sockets[sockets.push(connect({ port: gatewayPort, host: '127.0.0.1', allowHalfOpen: true })) - 1]!.on('error', () => {})
    for (let i = 0; i < 40; i += 1) {
      const raw = dial()
      // It never gets the server's response.
      connectTls({ ...options, socket: new Duplex({ read() {}, write: (bytes, _, done) => raw.write(bytes, done) }) })
      await once(raw, 'data')
    }
    const leaf = (await cluster.api('GET', '/v1/agent/connect/ca/leaf/web')).json as Record<string, string>
    const isServed = () =>
      new Promise(resolve => {
        const socket = connectTls({ ...options, socket: dial(), cert: leaf['CertPEM'], key: leaf['PrivateKeyPEM'] })
        socket.on('error', () => resolve(false)).on('data', () => resolve(true))
        socket.write('GET / HTTP/1.1\r\nHost: one\r\n\r\n')
      })
    let served = 0
    while (served < 40 && (await isServed())) served += 1
    t.ok(served > 0 && served <= 30, `${served} connections of ${peer} to ${service}, beside those of its sidecar`)
    for (const each of sockets) each.destroy()
    await must(`peering limit --name ${peer} --connections 0`)
  }
})

await t.test("a peer cannot evade the gateway's limits with the server name of another", async t => {
  const leaf = (await east.cluster.api('GET', '/v1/agent/connect/ca/leaf/web')).json as Record<string, string>
  const { TrustDomain } = (await west.api('GET', '/v1/connect/ca/roots')).json as Record<string, string>
  const isServed = (peer: string) =>
    new Promise(resolve => {
      const identity = { cert: leaf['CertPEM'], key: leaf['PrivateKeyPEM'], rejectUnauthorized: false }
      const socket = connectTls(gatewayPort, '127.0.0.1', { ...identity, servername: `db.default.default.${peer}.external.${TrustDomain}` })
      socket
        .on('error', () => {})
        .on('close', () => resolve(false))
        .write('x')
      socket.on('data', () => resolve(Boolean(socket.destroy())))
    })
  await until('its own name is served', () => isServed('east'))
  t.equal(await isServed('north'), false)
})

await t.test('unshare revokes, also beside a wildcard', async t => {
  await must('share one --with *@north')
  t.match((await must('unshare one --with web@north')).stdout, '- service-intentions/one: web@north (all)')
  await becomes(north.one, 403)
  t.match(await cli('unshare aip'), { code: 1, stderr: /nothing was revoked/ })
  await must('services unexport --name rpc --consumer-peers north')
  t.match((await must('share rpc')).stdout, /web@north +all \(not exported\)/)
  t.equal((await cli('services unexport --name rpc --consumer-peers north')).code, 1)
  const socket = await openDb(north.db)
  await must('unshare --peer north')
  await until('the connection is closed', async () => socket.destroyed)
  t.notMatch((await west.api('GET', '/v1/exported-services')).text, /north/)
  t.equal(await status(east.api), 200)
})

await t.test('a share expires during a control-plane outage, and keeps its terms for a renewal', async t => {
  const socket = await openDb(east.db)
  await must('share one db --with web@east --rate 99/s --for 4s')
  await west.killAgent()
  await becomes(east.one, 403)
  await until('the connection is closed', async () => socket.destroyed)
  await west.restartAgent()
  t.match((await must('share db')).stdout, /web@east +expired at \S+ \(all; 99\/s\) \(not exported\)/)
  t.match((await must('share db --with web@east --for 30d --dry-run')).stdout, /\+ .*web@east \(all; 99\/s per instance; until/)
  await must('share one --with web@east --replace')
  await becomes(east.one, 200)
  await must('unshare db')
  t.match((await must('share db')).stdout, /^No shares/)
})
