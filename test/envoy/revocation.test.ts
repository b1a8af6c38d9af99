// What an Envoy does beyond the table of guarantees: which changes close connections, and what a denied caller or a login reaches.
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createServer as createHttpServer } from 'node:http'
import { get } from 'node:https'
import { createServer, type AddressInfo, type Server } from 'node:net'
import { connect, createServer as createTlsServer } from 'node:tls'
import t, { type Test } from 'tap'
import { freePorts } from '../support/free-ports.ts'
import { Mint } from '../support/mint.ts'
import { call, cliPath, start, until } from '../support/processes.ts'
import { eastName, peer } from '../support/scenes/two-clusters.ts'
import { envoyBin, skip, startEnvoy, startHost, type Envoy, type EnvoyHost } from './envoy.ts'

t.setTimeout(600_000)

async function listening(server: Server): Promise<number> {
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  return (server.address() as AddressInfo).port
}

/** Greets first, like MySQL, and then echoes. */
const greeting = (socket: NodeJS.ReadWriteStream) => {
  socket.on('error', () => {}).write('hello')
  socket.pipe(socket)
}

async function scene(t: Test, config: Record<string, unknown> = {}) {
  const host = await startHost(t, 'dc1', config)
  const write = (entry: object) => host.cluster.api('PUT', '/v1/config', entry)
  const intend = (Name: string, actions: Record<string, string>) =>
    write({ Kind: 'service-intentions', Name, Sources: Object.entries(actions).map(([name, Action]) => ({ Name: name, Action })) })
  const register = (service: object) => host.cluster.api('PUT', '/v1/agent/service/register', service)
  return { host, cluster: host.cluster, write, intend, register }
}

/** Resolves at the greeting, or when the connection is closed. It sends nothing by itself. */
async function dial({ cluster }: Pick<EnvoyHost, 'cluster'>, caller: string, port: number, servername?: string) {
  const { CertPEM: cert, PrivateKeyPEM: key } = (await cluster.api('GET', `/v1/agent/connect/ca/leaf/${caller}`)).json as any
  let received = ''
  const socket = connect({ host: '127.0.0.1', port, servername, cert, key, rejectUnauthorized: false }).unref()
  socket.on('error', () => {}).on('data', (bytes: Buffer) => (received += String(bytes)))
  await until('a greeting or the end', async () => received !== '' || socket.destroyed)
  return { socket, isGreeted: received === 'hello', closes: () => until('the connection is closed', async () => socket.destroyed) }
}

/** Waits for more health checks than a revocation needs to close connections. */
async function manyChecks(envoy: Envoy): Promise<void> {
  const checks = () => envoy.count('http.isthmus_revocations.downstream_rq_2xx')
  const before = await checks()
  await until('the Envoy has checked', async () => (await checks()) > before + 8)
}

for (const isDelta of [true, false])
  t.test(`only a revocation closes TCP connections, with ${isDelta ? 'delta' : 'state-of-the-world'} xDS`, { skip }, async t => {
    const { host, cluster, intend, register } = await scene(t)
    const [Port] = (await freePorts(1)) as [number]
    await register({ Name: 'db', Port: await listening(createServer(greeting)), Connect: { SidecarService: { Port } } })
    await intend('db', { late: 'deny', later: 'deny', gone: 'deny' })
    const envoy = await startEnvoy(t, host, 'db-sidecar-proxy', { isDelta })
    const greeted = (caller: string) => until(`${caller} is greeted`, () => dial(host, caller, Port).then(each => each.isGreeted && each))
    const web = await greeted('web')
    for (const [caller, isAllowed] of Object.entries({ late: false, LATE: false, later: false, lat: true, lates: true }))
      t.equal((await dial(host, caller, Port)).isGreeted, isAllowed, `${caller} sends nothing, and is greeted only if it is allowed`)

    await intend('db', { late: 'allow', gone: 'deny' })
    await greeted('late')
    await manyChecks(envoy)
    t.notOk(web.socket.destroyed, 'a grant closes nothing')
    const renewals = await envoy.count('sds.leaf.update_success')
    await cluster.restartAgent()
    await until('the Envoy has reconnected', async () => (await envoy.count('sds.leaf.update_success')) > renewals)
    await manyChecks(envoy)
    t.notOk(web.socket.destroyed, 'nor does a restart of the agent')

    const { headers } = await intend('db', { web: 'deny' })
    t.ok(await web.closes(), 'a denial closes an idle connection')
    t.match(JSON.stringify(headers), /closes every caller's connections/, 'the write says so')
    if (!isDelta) return
    await manyChecks(envoy)
    const job = await greeted('job')
    envoy.running.child.kill('SIGSTOP')
    await cluster.restartAgent()
    await intend('db', { job: 'deny' })
    envoy.running.child.kill('SIGCONT')
    t.ok(await job.closes(), 'so does one that was written while the Envoy had no stream')
    t.equal(await envoy.count('update_rejected'), 0)
  })

t.test(
  'a terminating gateway closes the connections of the revoked service alone, also with TLS, and at the end of a link',
  { skip },
  async t => {
    const { host, cluster, intend, register, write } = await scene(t)
    const mint = new Mint()
    const ca = await mint.root('outside')
    const { certPath, keyPath } = await mint.leaf(ca, { san: 'DNS:localhost' })
    const secure = createTlsServer({ cert: readFileSync(certPath), key: readFileSync(keyPath) }, greeting)
    await register({ Name: 'db', Address: 'localhost', Port: await listening(secure) })
    await register({ Name: 'cache', Address: '127.0.0.1', Port: await listening(createServer(greeting)) })
    const [Port] = (await freePorts(1)) as [number]
    await register({ Name: 'exit', Kind: 'terminating-gateway', Address: '127.0.0.1', Port })
    const db = { Name: 'db', CAFile: ca.certPath, SNI: 'localhost' }
    await write({ Kind: 'terminating-gateway', Name: 'exit', Services: [db, { Name: 'cache' }] })
    const envoy = await startEnvoy(t, host, 'exit')
    const { TrustDomain } = (await cluster.api('GET', '/v1/connect/ca/roots')).json as any
    const greeted = (service: string) =>
      until(`${service} greets`, () =>
        dial(host, 'web', Port, `${service}.default.dc1.internal.${TrustDomain}`).then(each => each.isGreeted && each),
      )
    const [toDb, toCache] = [await greeted('db'), await greeted('cache')]
    await intend('db', { web: 'deny' })
    t.ok(await toDb.closes(), 'the denied connection is closed')
    await manyChecks(envoy)
    t.notOk(toCache.socket.destroyed, 'that of another service stays')
    await write({ Kind: 'terminating-gateway', Name: 'exit', Services: [db] })
    t.ok(await toCache.closes(), 'until its link is removed')
  },
)

t.test('a connection that has carried a login serves no other client', { skip }, async t => {
  const { host, cluster, register, write } = await scene(t)
  // As IIS does, the app remembers the login of a connection.
  const users = new WeakMap<object, string>()
  const app = createHttpServer(({ socket, headers }, response) => {
    if (headers.authorization) users.set(socket, headers.authorization)
    response.end(users.get(socket) ?? 'anonymous')
  })
  const Port = await listening(app)
  const ports = await freePorts(3)
  for (const Name of ['envoy', 'own']) {
    await write({ Kind: 'service-defaults', Name, Protocol: 'http' })
    await register({ Name, Port, Connect: { SidecarService: {} } })
  }
  const caller = (Name: string, DestinationName: string, LocalBindPort: number | undefined) =>
    register({ Name, Port: 9, Connect: { SidecarService: { Proxy: { Upstreams: [{ DestinationName, LocalBindPort }] } } } })
  await Promise.all([caller('web', 'own', ports[0]), caller('job', 'envoy', ports[1])])
  await register({ Name: 'entry', Kind: 'ingress-gateway', Address: '127.0.0.1' })
  const Listeners = [{ Port: ports[2], Protocol: 'http', Services: [{ Name: 'own', Hosts: ['127.0.0.1'] }] }]
  await write({ Kind: 'ingress-gateway', Name: 'entry', Listeners })
  await Promise.all([
    ...['envoy-sidecar-proxy', 'web-sidecar-proxy', 'entry'].map(id => startEnvoy(t, host, id)),
    ...['own', 'job'].map(name => cluster.proxy(name, 'sidecar', '--for', name)),
  ])
  for (const [i, where] of ['at the caller', 'at the app', 'as a gateway'].entries()) {
    const user = async (headers = {}) => (await call(ports[i]!, '/', { headers })).text
    await until('a request crosses', async () => (await user()) === 'anonymous')
    t.equal(await user({ authorization: 'Negotiate alice' }), 'Negotiate alice', `an Envoy ${where} passes the login`)
    t.same([await user(), await user()], ['anonymous', 'anonymous'], 'and the next clients do not inherit it')
  }
})

t.test('check and unshare say that the requests of a peer outlast a revocation', { skip }, async t => {
  const { host, cluster, register, write } = await scene(t)
  await peer({ east: (await startHost(t, 'east')).cluster, west: cluster })
  await write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await register({ Name: 'api', Port: 9, Connect: { SidecarService: {} } })
  const envoy = await startEnvoy(t, host, 'api-sidecar-proxy')
  await cluster.cli('share', 'api', '--with', `web@${eastName}`, '--rate', '5/s')
  const { stdout } = await cluster.cli('check')
  t.match(stdout, /is an Envoy: after a revocation/)
  t.notMatch(stdout, /is not enforced/, 'a rate is enforced')
  t.match(await cluster.cli('unshare', 'api', '--with', `web@${eastName}`), {
    code: 0,
    stderr: /Confirmed by 1 proxy.*only at its drain time/s,
  })
  envoy.running.child.kill('SIGSTOP')
  const frozen = await cluster.cli('intention', 'create', '--deny', 'job', 'api').finally(() => envoy.running.child.kill('SIGCONT'))
  t.match(frozen.stderr, /Not confirmed: the sidecar of api/, 'the agent does not confirm for a frozen Envoy')
  // No command waits for an overdue proxy until it has answered for the earlier change.
  let denials = 0
  const isConfirmed = async () =>
    /Confirmed by 1 proxy/.test((await cluster.cli('intention', 'create', '--deny', `cron${++denials}`, 'api')).stderr)
  t.ok(await until('a denial is confirmed', isConfirmed), 'it confirms again')
})

t.test('a second Envoy does not share an upstream port', { skip }, async t => {
  const { cluster, register } = await scene(t)
  const [LocalBindPort, ...admins] = await freePorts(3)
  for (const [i, Name] of ['web', 'job'].entries()) {
    await register({ Name, Port: 9, Connect: { SidecarService: { Proxy: { Upstreams: [{ DestinationName: 'db', LocalBindPort }] } } } })
    const flags = `connect envoy -sidecar-for=${Name} -admin-bind=127.0.0.1:${admins[i]} -envoy-binary=${envoyBin} -- --concurrency 1`
    const envoy = start(process.execPath, [cliPath, ...flags.split(' ')], { ISTHMUS_HTTP_ADDR: `127.0.0.1:${cluster.ports.http}` })
    t.teardown(() => envoy.stop())
    const listeners = async () => (await call(admins[i]!, '/listeners')).text
    await until('the Envoy listens', async () => (await listeners()).includes('public_listener'))
    t.equal((await listeners()).includes(`:${LocalBindPort}`), i === 0, `only the first has the port: ${Name}`)
  }
  t.ok(await until('the agent says why', async () => /cannot bind/.test(cluster.agent.log())))
})

for (const isEnvoy of [false, true])
  t.test(`a deregistered ${isEnvoy ? 'Envoy' : 'sidecar'} still gets revocations, with ACLs`, { skip: isEnvoy && skip }, async t => {
    const host = await startHost(t, 'dc1', { acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: 'root' } } })
    const { cluster } = host
    cluster.api = (method, path, body) => call(cluster.ports.http, path, { method, body, headers: { 'x-consul-token': 'root' } })
    const intend = (Action: string) =>
      cluster.api('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'db', Sources: [{ Name: 'web', Action }] })
    const [Port] = (await freePorts(1)) as [number]
    const db = { Name: 'db', Port: await listening(createServer(greeting)), Connect: { SidecarService: { Port } } }
    await cluster.api('PUT', '/v1/agent/service/register', db)
    await intend('allow')
    const { SecretID: token } = (await cluster.api('PUT', '/v1/acl/token', { ServiceIdentities: [{ ServiceName: 'db' }] })).json as any
    const log = isEnvoy
      ? await startEnvoy(t, host, 'db-sidecar-proxy', { token }).then(() => cluster.agent)
      : await cluster.proxy('db', 'sidecar', '--for', 'db', '--token', token)
    const web = await until('web is greeted', () => dial(host, 'web', Port).then(each => each.isGreeted && each))
    await cluster.api('PUT', '/v1/agent/service/deregister/db')
    await until('the proxy knows', async () => log.log().includes('was deregistered'))
    web.socket.write('x')
    t.equal(String((await once(web.socket, 'data'))[0]), 'x', 'an open connection continues')
    await intend('deny')
    t.ok(await web.closes(), 'until its caller is denied')
  })

// Envoys before 1.38 join the lines, so this is worth running with one of them as ENVOY_BIN.
t.test('a second line of a header does not hide a denied value', { skip }, async t => {
  const { host, cluster, write, register } = await scene(t, { default_intention_policy: 'deny' })
  const [Port] = await freePorts(1)
  const app = await listening(createHttpServer((_, response) => response.end()))
  await write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  const Permissions = [
    { Action: 'deny', HTTP: { Header: [{ Name: 'x-role', Exact: 'admin' }] } },
    { Action: 'allow', HTTP: { Header: [{ Name: 'x-zone', Exact: 'test', Invert: true }] } },
  ]
  await write({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Permissions }] })
  await register({ Name: 'api', Port: app, Connect: { SidecarService: { Port } } })
  await startEnvoy(t, host, 'api-sidecar-proxy')
  const { CertPEM: cert, PrivateKeyPEM: key } = (await cluster.api('GET', '/v1/agent/connect/ca/leaf/web')).json as any
  const status = async (headers: Record<string, string[]>) => {
    const [response] = await once(
      get({ host: '127.0.0.1', port: Port, cert, key, rejectUnauthorized: false, agent: false, headers }),
      'response',
    )
    return response.resume().statusCode
  }
  await until('other values pass', async () => (await status({ 'x-role': ['user', 'guest'], 'x-zone': ['a', 'b'] })) === 200)
  t.equal(await status({ 'x-role': ['user', 'admin'], 'x-zone': ['a'] }), 403, 'after another')
  t.equal(await status({ 'x-role': ['admin', 'user'], 'x-zone': ['a'] }), 403, 'before another')
  t.equal(await status({ 'x-zone': ['a', 'test'] }), 403, 'in an inverted condition')
})

t.test('evict fails while an Envoy, here or at a peer, accepts the revoked certificates', { skip }, async t => {
  const token = 'root'
  const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: token, default: token } }
  const [own, other] = [await scene(t, { acl }), await startHost(t, 'east')]
  await peer({ east: other.cluster, west: own.cluster })
  const evict = async (service: string) => {
    const created = await own.cluster.api('PUT', '/v1/acl/token', { ServiceIdentities: [{ ServiceName: service }] })
    return own.cluster.cli('evict', (created.json as { AccessorID: string }).AccessorID)
  }
  await own.register({ Name: 'db', Port: 9, Connect: { SidecarService: {} } })
  await own.intend('db', { web: 'allow' })
  await startEnvoy(t, own.host, 'db-sidecar-proxy', { token })
  const named = /Not confirmed: the proxy of db on dc1-1 is an Envoy/
  t.match(await evict('web'), { code: 1, stderr: named }, 'a local Envoy that the workload may call')
  t.match(await evict('job'), { code: 0, stderr: named }, 'one that it may not call is only a warning')

  await other.cluster.api('PUT', '/v1/agent/service/register', { Name: 'stock', Port: 9, Connect: { SidecarService: {} } })
  await other.cluster.cli('share', 'stock', '--with', 'job@west')
  await startEnvoy(t, other, 'stock-sidecar-proxy')
  t.match(await evict('job'), { code: 1, stderr: `Not confirmed: the peer ${eastName} has an Envoy` }, "a peer's Envoy")
})
