// Maintenance of a whole cluster, with real processes under HTTP, gRPC and TCP load. West and north have the services, and east only calls.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { connect, createServer as createTcpServer, type AddressInfo } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { promisify } from 'node:util'
import { Client, credentials, Server, ServerCredentials } from '@grpc/grpc-js'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { registerWeb } from '../../support/scenes/two-clusters.ts'

t.setTimeout(600_000)
const clusters = await Promise.all(['east', 'west', 'north'].map(name => ClusterProcess.startInsecure(name)))
t.teardown(() => Promise.all(clusters.map(each => each.stop())))
const [east, west, north] = clusters as [ClusterProcess, ClusterProcess, ClusterProcess]
const [api, rpc, db, named] = (await freePorts(4)) as [number, number, number, number]
const [apiInWest, westGateway, northGateway] = (await freePorts(3)) as [number, number, number]
const protocols = { api: 'http', rpc: 'grpc', db: 'tcp' }
const same = (bytes: Buffer) => bytes
const write = (cluster: ClusterProcess, entry: object) => cluster.api('PUT', '/v1/config', entry)

/** Starts the three apps of a cluster, which answer with its name, and returns their ports. `/hold` never ends. */
async function startApps(name: string): Promise<Record<string, number>> {
  const http = createServer(({ url }, response) => (url === '/hold' ? response.write(name) : response.end(name)))
  const tcp = createTcpServer(socket => socket.on('error', () => {}).on('data', () => socket.write(name)))
  await Promise.all([http, tcp].map(server => once(server.listen(0, '127.0.0.1').unref(), 'listening')))
  const grpc = new Server()
  grpc.register(
    '/Test/Name',
    (_: unknown, done: (error: null, value: Buffer) => void) => done(null, Buffer.from(name)),
    same,
    same,
    'unary',
  )
  t.teardown(() => grpc.forceShutdown())
  const grpcPort = await promisify(grpc.bindAsync.bind(grpc))('127.0.0.1:0', ServerCredentials.createInsecure())
  return { api: (http.address() as AddressInfo).port, rpc: grpcPort, db: (tcp.address() as AddressInfo).port }
}

async function startProxies(cluster: ClusterProcess): Promise<void> {
  const address = `127.0.0.1:${cluster === west ? westGateway : northGateway}`
  await Promise.all([cluster.proxy('gateway', 'gateway', '--address', address), cluster.proxy('all', 'sidecar', '--all')])
}

for (const cluster of clusters)
  for (const [Name, Protocol] of Object.entries(protocols)) await write(cluster, { Kind: 'service-defaults', Name, Protocol })
for (const cluster of [west, north])
  for (const [Name, Port] of Object.entries(await startApps(cluster.datacenter)))
    await cluster.api('PUT', '/v1/agent/service/register', { Name, Port, Connect: { SidecarService: {} } })
for (const [importer, exporter] of [
  [east, west],
  [east, north],
  [west, north],
] as const) {
  const { json: token } = await exporter.api('POST', '/v1/peering/token', { PeerName: importer.datacenter })
  await importer.api('POST', '/v1/peering/establish', { PeerName: exporter.datacenter, ...(token as object) })
  await exporter.api('PUT', '/v1/isthmus/shares', { Services: Object.keys(protocols), Callers: [`web@${importer.datacenter}`] })
}
const group = { Kind: 'sameness-group', Name: 'shop', DefaultForFailover: true, IncludeLocal: true }
await write(east, { ...group, Members: [{ Peer: 'west' }, { Peer: 'north' }] })
await write(west, { ...group, Members: [{ Peer: 'north' }] })
await registerWeb(east, [
  ...Object.entries({ api, rpc, db }).map(([DestinationName, LocalBindPort]) => ({ DestinationName, LocalBindPort })),
  { DestinationName: 'api', DestinationPeer: 'west', LocalBindPort: named },
])
await registerWeb(west, [{ DestinationName: 'api', LocalBindPort: apiInWest }])
await Promise.all([startProxies(west), startProxies(north), east.proxy('web', 'sidecar', '--for', 'web')])

const grpcClient = new Client(`127.0.0.1:${rpc}`, credentials.createInsecure(), { 'grpc.enable_retries': 0 })
t.teardown(() => grpcClient.close())
const post = (port: number) =>
  call(port, '/', { method: 'POST', body: 'x' }).then(({ status, text }) => (status === 200 ? text : `${status}`))

function openDb() {
  const socket = connect(db, '127.0.0.1').on('error', () => {})
  const ask = () =>
    new Promise<string>(resolve => {
      socket.once('data', bytes => resolve(String(bytes))).once('close', () => resolve('closed'))
      socket.write('?')
    })
  return { ask, close: () => void socket.end() }
}

/** Each function makes one call from east, and returns the cluster that has answered, or the failure. */
const callers = {
  http: () => post(api),
  grpc: () =>
    new Promise<string>(resolve =>
      grpcClient.makeUnaryRequest('/Test/Name', same, same, Buffer.of(), (error, answer) => resolve(error?.message ?? String(answer))),
    ),
  tcp() {
    const { ask, close } = openDb()
    return ask().finally(close)
  },
}
const answers = async () => (await Promise.all(Object.values(callers).map(each => each()))).join()
const allGoTo = (name: string) => until(`${name} answers all protocols`, async () => (await answers()) === [name, name, name].join())

function startLoad() {
  const counts: Record<string, number> = {}
  const stopped = new AbortController()
  const loops = Object.entries(callers).map(async ([protocol, caller]) => {
    for (; !stopped.signal.aborted; await delay(50)) {
      const key = `${protocol} ${await caller()}`
      counts[key] = (counts[key] ?? 0) + 1
    }
  })
  return async () => {
    stopped.abort()
    await Promise.all(loops)
    return counts
  }
}

await allGoTo('west')
await until('north is ready', async () => /uses api\n.*alternative: api@north\n/s.test((await west.cli('why', 'web', 'api')).stdout))
const stopLoad = startLoad()

await t.test('a dry run lists what would move, and a mistyped name is refused', async t => {
  const { code, stdout } = await west.cli('drain', '--dry-run')
  t.equal(code, 0)
  t.match(stdout, /HTTP and gRPC services:\n {2}api +moves: this cluster's calls go to api@north\n +moves: the calls of east/)
  t.match(stdout, /TCP services .*\n {2}db +moves: this cluster's calls go to db@north/, 'TCP services are apart')
  t.match(await west.cli('drain', 'apii'), { code: 1, stderr: /no instance of "apii"/ })
  t.match(await west.cli('drain', '--peer', 'nort'), { code: 1, stderr: /no peer "nort"/ })
  t.equal((await west.api('PUT', '/v1/isthmus/drains', { Services: [] }, true)).status, 400, 'an empty list does not mean all')
  t.strictSame((await west.api('GET', '/v1/isthmus/drains')).json, [], 'nothing is stored')
})

await t.test('the drain of an alias waits for the service that answers it', async t => {
  await write(west, { Kind: 'service-defaults', Name: 'alias', Protocol: 'http' })
  await write(west, { Kind: 'service-resolver', Name: 'alias', Redirect: { Service: 'api' } })
  const { code, stdout } = await until('all proxies have reported', async () => {
    const result = await west.cli('drain', 'alias', '--wait', '2s')
    return !result.stderr.includes('Not all proxies') && result
  })
  t.equal(code, 2, 'it is not idle')
  t.match(stdout, /alias +routed to api, which must become idle too/, 'the effects name the service')
  t.match(stdout, /web@east +api .*a drained name is routed to this service/, 'and so do the remaining calls')
  await west.cli('drain', '--end', 'alias')
  await west.api('DELETE', '/v1/config/service-resolver/alias')
})

await t.test('a drain moves new calls, cuts nothing, and names the calls that remain', async t => {
  const connection = openDb()
  t.equal(await connection.ask(), 'west')
  t.match(await west.cli('drain', '--wait', '0'), { code: 2, stderr: /The drain stays in effect/ }, 'it exits with 2 while calls remain')
  await allGoTo('north')
  await t.resolves(
    until("west's own caller moves", async () => (await post(apiInWest)) === 'north'),
    'callers in the cluster move, too',
  )
  t.equal(await connection.ask(), 'west', 'an open connection stays')
  t.equal(await post(named), 'west', 'a call that names the peer is served')
  const remaining = await until('only those two remain', async () => {
    await post(named)
    const { Calls } = JSON.parse((await west.cli('drain', '--wait', '2s', '--format', 'json')).stdout) as {
      Calls: Record<string, string>[]
    }
    const found = Calls.map(({ Caller, Service, Reason }) => `${Caller} ${Service} ${Reason}`)
    return found.length === 2 && found.includes('web@east db open-connection') && found
  })
  t.strictSame(remaining, ['web@east api no-alternative', 'web@east db open-connection'])
  connection.close()
  t.match(await west.cli('drain'), { code: 0, stdout: /^Idle: no call has reached this cluster/m }, 'it exits with 0 once they have gone')
})

await t.test('status, why, the metrics and the audit log show the drain', async t => {
  t.match((await west.cli('status')).stdout, /a drain moves calls away from this cluster.*isthmus drain --end/s)
  t.match((await east.cli('why', 'web', 'api')).stdout, /last resort: api@west \(it is drained\)\n.*uses api@north/s, "also a peer's")
  t.match((await west.api('GET', '/v1/agent/metrics?format=prometheus')).text, /^isthmus_drained\{peer="",service="\*".*\} 1$/m)
  t.match((await west.cli('audit', 'drain')).stdout, /drain/)
  t.match((await west.api('GET', '/v1/isthmus/audit?kind=drain')).text, /"Operation": ?"drain"/)
  t.match((await west.cli('drain', '--peer', 'north', '--dry-run')).stdout, /api@north +stays/, 'a second drain allows for the first')
})

await t.test('the drain survives a restart of all processes, and its end returns the calls', async t => {
  await Promise.all([...west.proxies.values()].map(each => each.stop()))
  const isMentioned = async () => {
    const { Problems } = (await east.api('GET', '/v1/isthmus/traffic')).json as { Problems: Record<string, string>[] }
    return Problems.some(({ Severity, Text }) => Severity === 'critical' && Text!.includes('west has drained api'))
  }
  await t.resolves(until("west's outage is reported", isMentioned), 'a critical problem of the peer mentions its drain')
  await west.restartAgent()
  await startProxies(west)
  await until('west serves again', async () => (await post(named)) === 'west')
  t.match((await west.api('GET', '/v1/isthmus/drains')).json, [{ Peer: '' }], 'the drain is stored')
  t.equal(await answers(), 'north,north,north', 'and the calls stay away')
  t.match(await west.cli('drain', '--end', 'api'), { code: 1, stderr: /All services of this cluster are drained/ })
  t.match(await west.cli('drain', '--end'), { code: 0, stdout: /^Ended the drain of this cluster/ })
  await allGoTo('west')
})

await t.test("a caller's cluster drains one service of a peer by itself", async t => {
  const { code, stdout } = await east.cli('drain', '--peer', 'west', 'rpc')
  t.match(stdout, /rpc@west +moves: this cluster's calls go to rpc@north/)
  t.equal(code, 0, 'its calls have gone')
  await t.resolves(
    until('only gRPC has moved', async () => (await answers()) === 'west,north,west'),
    'and the others stay',
  )
  t.strictSame((await west.api('GET', '/v1/isthmus/drains')).json, [], 'the peer has no drain')
})

await t.test('no call has failed at any time', async t => {
  const counts = await stopLoad()
  t.comment(JSON.stringify(counts))
  t.strictSame(Object.keys(counts).sort(), ['grpc north', 'grpc west', 'http north', 'http west', 'tcp north', 'tcp west'])
})

await t.test('the last gateway is a last resort while it stops, and only until its process ends', async t => {
  await west.proxies.get('gateway')!.stop()
  const restart = () => west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${westGateway}`, '--drain-time', '1h')
  const gateway = await restart()
  await until('west serves', async () => (await post(named)) === 'west' && (await post(api)) === 'west')
  const held = await fetch(`http://127.0.0.1:${named}/hold`)
  process.kill(west.pid('gateway'), 'SIGTERM')
  await until('the calls move', async () => (await post(api)) === 'north')
  t.match((await east.cli('why', 'web', 'api')).stdout, /last resort: api@west \(its last gateway or instance is stopping\)/)
  t.equal(await post(named), 'west', 'a call without another target is still served')
  await held.body!.cancel()
  await gateway.stop('SIGKILL')
  await restart()
  await t.resolves(
    until('the calls return', async () => (await post(api)) === 'west'),
    'a killed gateway leaves no mark',
  )
})
