// gRPC clients of Node, Go and Python that dial xds:///NAME, without a proxy, or a mesh name under `isthmus run --as`. GRPC_PYTHON_BIN is a Python with grpcio.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, statSync } from 'node:fs'
import { createServer } from 'node:http2'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { text as textOf } from 'node:stream/consumers'
import t, { type Test } from 'tap'
import { startConnectProxy } from '../support/network/connect-proxy.ts'
import { onlyDeep } from '../support/deep.ts'
import { freePorts } from '../support/free-ports.ts'
import { buildGoProgram, loudly } from '../support/go-program.ts'
import { cliPath, ClusterProcess, until } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { eastName, peer, westName } from '../support/scenes/two-clusters.ts'

t.setTimeout(900_000)
const directory = temporaryDirectory('xds-client')
const [grpc, gateway, ...ports] = (await freePorts(4)) as [number, number, number, number]
const [east, west] = await Promise.all([ClusterProcess.startInsecure('east', {}, { grpc }), ClusterProcess.startInsecure('west')])
t.teardown(() => Promise.all([east.stop(), west.stop()]))

/** Each method answers with the name of the app and its caller. */
async function startApp(cluster: ClusterProcess, Name: string, says: string): Promise<number> {
  const app = createServer((request, response) => {
    const text = Buffer.from(`${says} for ${/svc\/(\w+)$/.exec(String(request.headers['x-forwarded-client-cert']))?.[1]}`)
    request.resume()
    response.writeHead(200, { 'content-type': 'application/grpc' }).addTrailers({ 'grpc-status': '0' })
    response.end(Buffer.concat([Buffer.from([0, 0, 0, 0, text.length]), text]))
  })
  await once(app.listen(0, '127.0.0.1').unref(), 'listening')
  const Check = { CheckID: Name, TTL: '1h', Status: 'passing' }
  await cluster.api('PUT', '/v1/agent/service/register', {
    Name,
    Port: (app.address() as AddressInfo).port,
    Check,
    Connect: { SidecarService: {} },
  })
  await cluster.proxy(Name, 'sidecar', '--for', Name)
  return (app.address() as AddressInfo).port
}

await peer({ east, west })
for (const cluster of [east, west])
  await cluster.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'grpc' } })
await Promise.all([
  startApp(east, 'api', 'api'),
  startApp(east, 'next', 'next'),
  startApp(west, 'api', 'far api'),
  west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${gateway}`),
])
await west.api('PUT', '/v1/config', {
  Kind: 'exported-services',
  Name: 'default',
  Services: [{ Name: 'api', Consumers: [{ Peer: eastName }] }],
})
await west.api('PUT', '/v1/config', {
  Kind: 'service-intentions',
  Name: 'api',
  Sources: [{ Name: 'web', Peer: eastName, Action: 'allow' }],
})
const Upstreams = ['', westName].map((DestinationPeer, i) => ({ DestinationName: 'api', DestinationPeer, LocalBindPort: ports[i] }))
await east.api('PUT', '/v1/agent/service/register', { Name: 'web', Connect: { SidecarService: { Proxy: { Upstreams } } } })
// Its address is that of another service's sidecar.
const { Port } = (await east.api('GET', '/v1/agent/service/next-sidecar-proxy')).json as { Port: number }
await east.api('PUT', '/v1/agent/service/register', {
  Kind: 'connect-proxy',
  Name: 'false',
  Port,
  Proxy: { DestinationServiceName: 'bank' },
})
const imported = async () => ((await east.api('GET', `/v1/health/connect/api?peer=${westName}`)).json as any[])[0]
const serverName: string = (await until('api is imported', imported)).Service.Connect.PeerMeta.SNI[0]

function startClient(t: Test, program: string[]) {
  const files = mkdtempSync(join(directory, 'files-'))
  const flags = ['connect', 'grpc', `--http-addr=127.0.0.1:${east.ports.http}`, '--sidecar-for', 'web', '--dir', files]
  const child = spawn(process.execPath, [cliPath, ...flags, '--', ...program])
  let log = ''
  child.stderr.on('data', chunk => (log += String(chunk)))
  const exited = once(child, 'exit')
  t.teardown(() => (child.stdin.end(), exited))
  const answers = createInterface(child.stdout)[Symbol.asyncIterator]()
  const ask = async (name: string, method = '/test.Greeter/Hello'): Promise<string> => {
    child.stdin.write(`xds:///${name} ${method}\n`)
    return (await answers.next()).value ?? 'it has ended'
  }
  const gets = (wanted: string, name: string, method?: string) =>
    until(`${name} answers ${wanted}`, async () => (await ask(name, method)) === wanted, 15_000).catch(() =>
      Promise.reject(new Error(`${name}: not ${wanted}: ${log.slice(-1500)}`)),
    )
  return { files, ask, gets }
}

/** `sendsServerName`: it takes that from its cluster. */
async function tryClient(t: Test, program: string[], sendsServerName: boolean): Promise<void> {
  const write = (entry: object) => east.api('PUT', '/v1/config', entry)
  t.teardown(async () => {
    await east.api('PUT', '/v1/agent/check/pass/api')
    for (const kind of ['service-router', 'service-resolver', 'service-intentions']) await east.api('DELETE', `/v1/config/${kind}/api`)
  })
  const { files, ask, gets } = startClient(t, program)
  t.ok(await gets('api for web', 'api'))
  t.equal(await ask('api.virtual.consul'), 'api for web')
  t.ok(await gets('far api for web', sendsServerName ? `api.virtual.${westName}.consul` : serverName))
  t.equal(statSync(join(files, 'leaf.pem')).mode & 0o777, 0o600)
  t.not(readFileSync(join(files, 'roots.pem'), 'utf8'), readFileSync(join(files, `roots-${westName}.pem`), 'utf8'))

  const Permissions = [{ Action: 'deny', HTTP: { PathExact: '/test.Greeter/Secret' } }]
  await write({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Permissions }] })
  t.ok(await gets('status 7', 'api', '/test.Greeter/Secret'))
  await write({
    Kind: 'service-router',
    Name: 'api',
    Routes: [
      { Match: { HTTP: { PathPrefix: '/test.Next/' } }, Destination: { Service: 'next', RequestTimeout: '9s' } },
      { Match: { HTTP: { PathPrefix: '/test.Bank/' } }, Destination: { Service: 'bank' } },
    ],
  })
  t.ok(await gets('next for web', 'api', '/test.Next/Hello'))
  t.equal(await ask('api'), 'api for web')
  t.equal(await ask('api', '/test.Bank/Pay'), 'status 14', 'a server with another identity is refused')
  await write({
    Kind: 'service-resolver',
    Name: 'api',
    Failover: { '*': { Targets: [sendsServerName ? { Peer: westName } : { Service: 'next' }] } },
  })
  await east.api('PUT', '/v1/agent/check/fail/api')
  t.ok(await gets(sendsServerName ? 'far api for web' : 'next for web', 'api'))
  await east.api('PUT', '/v1/agent/check/pass/api')
  t.ok(await gets('api for web', 'api'))
  t.notMatch(east.agent.log(), /has refused/)
  await east.killAgent()
  t.equal(await ask('api'), 'api for web', 'it goes on without the agent')
  await east.restartAgent()
}

const go = join(directory, 'client')
const python = process.env['GRPC_PYTHON_BIN']
const node = [process.execPath, 'dist/test/envoy/grpc-client.js']
// Compiling Go's xDS client takes minutes.
const withoutGo = onlyDeep || loudly(await buildGoProgram('xds-client', go, 'no client of Go was tried'))
t.test('Node', t => tryClient(t, node, false))
t.test('Go', { skip: withoutGo }, t => tryClient(t, [go], true))
t.test('Python', { skip: loudly(python ? undefined : 'GRPC_PYTHON_BIN is not set') }, t =>
  tryClient(t, [python!, 'test/interop/xds-client/client.py'], true),
)

t.test('under run --as, they reach the mesh, and other hosts as before', async t => {
  const outside = await startApp(east, 'outside', 'outside')
  const company = await startConnectProxy(() => ({ host: '127.0.0.1', port: outside }))
  t.teardown(() => company.close())
  const entry = { Kind: 'imported-services', Name: westName, Services: [{ Name: 'api', Callers: ['web'], Hosts: ['api.west.example'] }] }
  await east.api('PUT', '/v1/config', entry)
  const proxy = `http://127.0.0.1:${company.port}`
  const ask = (program: string[], hosts: string[], env: Record<string, string>) => {
    const args = [cliPath, 'run', `--http-addr=127.0.0.1:${east.ports.http}`, '--as', 'web', '--', ...program]
    const child = spawn(process.execPath, args, { env: { PATH: process.env['PATH'], ...env }, stdio: ['pipe', 'pipe', 'ignore'] })
    child.stdin.end(hosts.map(host => `${host}:80 /test.Greeter/Hello\n`).join(''))
    return textOf(child.stdout)
  }
  const inMesh = ['api.virtual.consul', 'api.west.example']
  const answers = 'api for web\nfar api for web\n'
  const programs = [node, ...(withoutGo ? [] : [[go]]), ...(python ? [[python, 'test/interop/xds-client/client.py']] : [])]
  for (const program of programs) {
    t.equal(await ask(program, inMesh, {}), answers, `${program[0]} without a proxy`)
    const env = { https_proxy: proxy, no_proxy: '.consul,.west.example' }
    t.equal(await ask(program, [...inMesh, 'outside.example'], env), `${answers}outside for undefined\n`, "beside the company's")
    t.strictSame(company.requests.splice(0), [{ authority: 'outside.example:80', credentials: '' }], 'which gets only the other host')
  }
})

t.test('the command says what is missing', async t => {
  const failure = async (...flags: string[]) => (await east.cli('connect', 'grpc', ...flags)).stderr
  t.match(await failure('--sidecar-for', 'web'), /give a program after --, or --dir/)
  t.match(await failure('--proxy-id', 'web', '--', 'true'), /web is not a sidecar/)
  t.match((await west.cli('connect', 'grpc', '--sidecar-for', 'api', '--', 'true')).stderr, /set ports \{ grpc = 8502 \}/)
  t.equal((await east.cli('connect', 'grpc', '--sidecar-for', 'web', '--', 'sh', '-c', 'exit 3')).code, 3)
})
