// Real Envoys as sidecars and as a mesh gateway, beside our own proxies, in two peered clusters.
import { once } from 'node:events'
import { Agent, createServer } from 'node:http'
import { createServer as createHttp2Server } from 'node:http2'
import { get } from 'node:https'
import type { AddressInfo, Server } from 'node:net'
import t from 'tap'
import { echo, upperCaseServer, type Seen } from '../edge/scene.ts'
import { freePorts } from '../support/free-ports.ts'
import { keySet, signingKey, startKeyServer } from '../support/key-server.ts'
import { call, until } from '../support/processes.ts'
import { eastName, exchange, peer, westName } from '../support/scenes/two-clusters.ts'
import { skip, startEnvoy, startHost } from './envoy.ts'

t.setTimeout(600_000)

t.test('Envoys and our proxies call each other', { skip }, async t => {
  const whole = t
  const [east, west] = await Promise.all([startHost(t, 'east'), startHost(t, 'west')])
  await peer({ east: east.cluster, west: west.cluster })
  const inEast = (entry: object) => east.cluster.api('PUT', '/v1/config', entry)
  const inWest = (entry: object) => west.cluster.api('PUT', '/v1/config', entry)
  const register = async ({ cluster }: typeof east, Name: string, app: Server | undefined, Proxy: object = {}) => {
    if (app) await once(app.listen(0, '127.0.0.1').unref(), 'listening')
    const Port = app ? (app.address() as AddressInfo).port : 9
    const Check = { CheckID: Name, TTL: '1h', Status: 'passing' }
    await cluster.api('PUT', '/v1/agent/service/register', { Name, Port, Check, Connect: { SidecarService: { Proxy } } })
  }
  const [toApi, toDb, toWide, toShop, ownToApi, ownToShop, exposed, gateway] = (await freePorts(8)) as number[] &
    Record<0 | 1 | 2 | 3 | 4 | 5 | 6 | 7, number>
  const far = (DestinationName: string, LocalBindPort: number) => ({ DestinationName, DestinationPeer: westName, LocalBindPort })
  await inWest({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await inWest({ Kind: 'service-defaults', Name: 'wide', Protocol: 'http2' })
  await inEast({ Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
  await register(west, 'api', createServer(echo('api')))
  await register(west, 'db', upperCaseServer())
  await register(west, 'wide', createHttp2Server(echo('wide') as never))
  await register(east, 'shop', createServer(echo('shop')))
  await register(east, 'web', undefined, {
    Upstreams: [far('api', toApi), far('db', toDb), far('wide', toWide), { DestinationName: 'shop', LocalBindPort: toShop }],
  })
  await register(east, 'job', undefined, { Upstreams: [far('api', ownToApi), { DestinationName: 'shop', LocalBindPort: ownToShop }] })
  const Check = { TTL: '1h', Status: 'passing' }
  await west.cluster.api('PUT', '/v1/agent/service/register', {
    Name: 'gw',
    Kind: 'mesh-gateway',
    Address: '127.0.0.1',
    Port: gateway,
    Check,
  })
  const Services = ['api', 'db', 'wide'].map(Name => ({ Name, Consumers: [{ Peer: eastName }] }))
  await inWest({ Kind: 'exported-services', Name: 'default', Services })
  const allow = (Name: string, ...Sources: object[]) =>
    inWest({ Kind: 'service-intentions', Name, Sources: Sources.map(each => ({ Peer: eastName, ...each })) })
  for (const name of ['api', 'db', 'wide']) await allow(name, { Name: 'web', Action: 'allow' })
  const envoys = await Promise.all([
    startEnvoy(t, west, 'gw'),
    startEnvoy(t, west, 'api-sidecar-proxy', { drainTimeS: 1_000_000 }),
    startEnvoy(t, west, 'db-sidecar-proxy', { isDelta: false }),
    startEnvoy(t, east, 'web-sidecar-proxy'),
    startEnvoy(t, east, 'shop-sidecar-proxy', { isDelta: false }),
  ])
  await Promise.all([west.cluster.proxy('wide', 'sidecar', '--for', 'wide'), east.cluster.proxy('job', 'sidecar', '--for', 'job')])
  const agent = new Agent({ keepAlive: true })
  t.teardown(() => agent.destroy())
  const ask = async (port: number, path = '/', headers = {}) => {
    const answer = await call(port, path, { headers, agent })
    return { ...answer, seen: answer.json as Seen | undefined }
  }
  const gets = (port: number, status: number, path = '/', headers = {}) =>
    until(`${path} gets ${status}`, async () => (await ask(port, path, headers)).status === status)

  /** Until the returned function is called, which gives the statuses other than 200. */
  const keepAsking = (port: number) => {
    const over = new AbortController()
    const statuses: number[] = []
    const asking = (async () => {
      while (!over.signal.aborted) statuses.push((await ask(port)).status)
    })()
    return async () => {
      over.abort()
      await asking
      return statuses.filter(status => status !== 200)
    }
  }

  await t.test('in one cluster and across the peering, for each protocol', async t => {
    for (const port of [toApi, toWide, toShop, ownToShop]) await gets(port, 200)
    t.match((await ask(toApi, '//a/%2e/b')).seen, {
      app: 'api',
      url: '//a/%2e/b',
      headers: { 'x-forwarded-client-cert': /URI=spiffe:[^,]*\/svc\/web$/ },
    })
    t.match((await ask(toWide)).seen, { app: 'wide', version: '2.0' })
    t.match(
      (await ask(ownToShop, '/', { 'x-forwarded-client-cert': 'URI=forged' })).seen?.headers['x-forwarded-client-cert'],
      /^By=[^,]*\/svc\/job$/,
    )
    t.ok(await until('bytes cross', async () => (await exchange(toDb, 'x')) === 'X'))
    t.ok(await gets(ownToApi, 403), 'a caller of a peer is denied by default')
  })

  await t.test('new intentions judge the next request of an open connection', async t => {
    const Permissions = [
      { Action: 'deny', HTTP: { PathPrefix: '/admin' } },
      { Action: 'allow', HTTP: { Methods: ['GET'] } },
    ]
    const connections = await envoys[1].count('public_listener.downstream_cx_total')
    await allow('api', { Name: 'web', Permissions }, { Name: 'job', Action: 'allow' })
    await gets(toApi, 403, '/admin')
    for (const path of ['//admin', '/%61dmin', '/x/../admin']) t.equal((await ask(toApi, path)).status, 403, path)
    t.equal((await ask(toApi)).status, 200)
    t.equal(await envoys[1].count('public_listener.downstream_cx_total'), connections)
    t.ok(await gets(ownToApi, 200, '/admin'))
    await allow('db', { Name: 'web', Action: 'deny' })
    t.ok(await until('bytes are denied', async () => (await exchange(toDb, 'x').catch(() => '')) === ''))
  })

  await t.test('a gateway that routes requests names the caller', async t => {
    const Destination = { PrefixRewrite: '/', RequestHeaders: { Set: { 'x-via': '100% gateway' } } }
    await inWest({ Kind: 'service-router', Name: 'api', Routes: [{ Match: { HTTP: { PathPrefix: '/v2/' } }, Destination }] })
    // An Envoy keeps the connections that it passed through.
    await envoys[0].running.stop('SIGKILL')
    envoys[0] = await startEnvoy(whole, west, 'gw')
    for (const port of [toApi, ownToApi]) {
      await until('it routes', async () => (await ask(port, '/v2/x')).seen?.url === '/x')
      t.equal((await ask(port, '/v2/x')).seen?.headers['x-via'], '100% gateway')
    }
    t.equal((await ask(toApi, '/v2/admin')).status, 403)
    t.equal((await ask(ownToApi, '/v2/admin')).status, 200)
    // The app of an Envoy cannot forge the header, so this calls the gateway itself, with the certificate of web.
    const leaf = (await east.cluster.api('GET', '/v1/agent/connect/ca/leaf/web')).json as any
    const [imported] = (await east.cluster.api('GET', `/v1/health/connect/api?peer=${westName}`)).json as any[]
    const asWeb = {
      cert: leaf.CertPEM,
      key: leaf.PrivateKeyPEM,
      servername: imported.Service.Connect.PeerMeta.SNI[0],
      rejectUnauthorized: false,
    }
    const headers = { 'x-forwarded-client-cert': `By=x;URI=${leaf.ServiceURI.replace(/web$/, 'job')}` }
    for (const [path, status] of [
      ['/v2/x', 200],
      ['/v2/admin', 403],
    ] as const) {
      const [answer] = await once(get({ host: '127.0.0.1', port: gateway, path, headers, agent: false, ...asWeb }), 'response')
      t.equal(answer.resume().statusCode, status, `${path} with a forged caller`)
    }
    const updates = () => envoys[0].count('listener_manager.listener_modified')
    const [before, failures] = [await updates(), keepAsking(toApi)]
    await west.cluster.api('DELETE', '/v1/config/service-router/api')
    await until('the gateway passes TLS on again', async () => (await updates()) > before)
    for (let i = 0; i < 50; i++) await ask(toApi)
    t.same(await failures(), [], 'the connections that it routes keep their clusters')
  })

  await t.test('routes, splits and failover to a peer lose no request while they change', async t => {
    const failures = keepAsking(toShop)
    const unhealthy = { ID: 'shop-2', Name: 'shop', Port: 9, Check: { TTL: '1h' }, Connect: { SidecarService: {} } }
    await east.cluster.api('PUT', '/v1/agent/service/register', unhealthy)
    await inEast({ Kind: 'service-resolver', Name: 'far', Redirect: { Service: 'api', Peer: westName } })
    await inEast({
      Kind: 'service-resolver',
      Name: 'shop',
      Failover: { '*': { Targets: [{ Service: 'wide-of-nobody' }, { Service: 'api', Peer: westName }] } },
    })
    await inEast({
      Kind: 'service-splitter',
      Name: 'both',
      Splits: [
        { Weight: 50, Service: 'shop' },
        { Weight: 50, Service: 'far' },
      ],
    })
    const Match = { HTTP: { Header: [{ Name: 'x-both', Present: true }], QueryParam: [{ Name: 'q', Exact: '1' }] } }
    await inEast({
      Kind: 'service-router',
      Name: 'shop',
      Routes: [{ Match, Destination: { Service: 'both', NumRetries: 2, RetryOn: ['5xx'] } }],
    })
    await until('the split applies', async () => (await ask(toShop, '/?q=1', { 'x-both': '' })).seen?.app === 'api')
    t.equal((await ask(toShop, '/?q=2', { 'x-both': '' })).seen?.app, 'shop')
    await east.cluster.api('PUT', '/v1/agent/check/fail/shop')
    await until('it fails over', async () => (await ask(toShop)).seen?.app === 'api')
    await east.cluster.api('PUT', '/v1/agent/check/pass/shop')
    await until('it returns', async () => (await ask(toShop)).seen?.app === 'shop')
    const answers = await Promise.all(Array.from({ length: 40 }, () => ask(toShop)))
    t.same(new Set(answers.map(({ seen }) => seen?.app)), new Set(['shop']), 'one healthy instance of two gets all calls')
    await east.cluster.api('PUT', '/v1/agent/service/deregister/shop-2')
    for (const name of ['service-router/shop', 'service-splitter/both', 'service-resolver/shop'])
      await east.cluster.api('DELETE', `/v1/config/${name}`)
    await until('the clusters are removed', async () => !(await call(envoys[3].admin, '/clusters')).text.includes('failover-target'))
    t.same(await failures(), [])
  })

  await t.test('a token is checked with keys from a server, and an exposed path needs none', async t => {
    const key = signingKey('one')
    const { uri: URI } = await startKeyServer(t, keySet(key))
    await inEast({
      Kind: 'jwt-provider',
      Name: 'login',
      Meta: { 'isthmus-any-audience': 'true' },
      Issuer: 'me',
      JSONWebKeySet: { Remote: { URI } },
      Forwarding: { HeaderName: 'x-claims' },
    })
    const JWT = { Providers: [{ Name: 'login', VerifyClaims: [{ Path: ['roles'], Value: '7' }] }] }
    await inEast({ Kind: 'service-intentions', Name: 'shop', JWT, Sources: [{ Name: '*', Action: 'allow' }] })
    await gets(toShop, 403)
    const fresh = async (claims: object) => call(ownToShop, '/', { headers: { authorization: key.bearer(claims), 'x-claims': 'forged' } })
    await until('the token counts', async () => (await fresh({ roles: [6, 7] })).status === 200)
    t.not(((await fresh({ roles: '7' })).json as Seen).headers['x-claims'], 'forged')
    t.equal((await fresh({ roles: [6] })).status, 403)
    const app = createServer(echo('health')).listen(0, '127.0.0.1').unref()
    await once(app, 'listening')
    const Paths = [{ Path: '/health', ListenerPort: exposed, LocalPathPort: (app.address() as AddressInfo).port }]
    await inEast({ Kind: 'service-defaults', Name: 'shop', Protocol: 'http', Expose: { Paths } })
    await gets(exposed, 200, '/health')
    t.equal((await ask(exposed, '/other')).status, 404)
  })

  await t.test('agents restart: no request fails, and no listener is replaced', async t => {
    const modified = () =>
      Promise.all(envoys.map(each => each.count('listener_manager.listener_(modified|removed)|cluster_manager.cluster_(modified|removed)')))
    // A revocation renames a filter chain, and its end does so again.
    for (const { admin } of envoys)
      await until('no revocation is under way', async () => !(await call(admin, '/config_dump')).text.includes('"revoked '), undefined, 500)
    const before = await modified()
    const failures = keepAsking(toApi)
    const renewals = () => Promise.all(envoys.map(each => each.count('sds.leaf.update_success')))
    const renewed = await renewals()
    await Promise.all([east.cluster.restartAgent(), west.cluster.restartAgent()])
    await until('all have a new certificate', async () => (await renewals()).every((count, i) => count > renewed[i]!))
    t.same(await failures(), [])
    t.same(await modified(), before)
  })

  t.same(await Promise.all(envoys.map(each => each.count('update_rejected'))), [0, 0, 0, 0, 0], 'no Envoy has refused anything')

  await t.test('an access log that an Envoy refuses does not hold up its intentions', async t => {
    await allow('db', { Name: 'web', Action: 'allow' })
    await until('bytes cross', async () => (await exchange(toDb, 'x').catch(() => '')) === 'X')
    await inWest({ Kind: 'proxy-defaults', Name: 'global', AccessLogs: { Enabled: true, TextFormat: '%RESPONSE_COD%' } })
    await until('it is refused', async () => (await envoys[2].count('lds.update_rejected')) > 0)
    await allow('db', { Name: 'web', Action: 'deny' })
    t.ok(await until('bytes are denied', async () => (await exchange(toDb, 'x').catch(() => '')) === ''))
    t.match(west.cluster.agent.log(), /gets no access log until AccessLogs changes/)
  })
})
