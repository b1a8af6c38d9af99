// Listeners and clusters that an operator has written in Envoy's JSON.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { surroundings } from '../../src/agent/apis/xds/envoy-plan.ts'
import { resourceTypes } from '../../src/mesh/envoy/forms.ts'
import { translate } from '../../src/mesh/envoy/translate.ts'
import { compile } from '../../src/mesh/plan/plan.ts'
import { Self } from '../../src/mesh/snapshot/snapshot.ts'
import { readJson } from '../../src/wire/envoy/messages.ts'
import { echo, type Seen } from '../edge/scene.ts'
import { at } from '../interop/envoy-static.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, until } from '../support/processes.ts'
import { skip, startEnvoy, startHost } from './envoy.ts'

t.setTimeout(600_000)
const of = (type: string, members = {}) => ({ '@type': `type.googleapis.com/envoy.extensions.${type}`, ...members })
const manager = (members: object) => ({
  name: 'manager',
  typedConfig: of('filters.network.http_connection_manager.v3.HttpConnectionManager', members),
})
const tcpProxy = (cluster: string) => ({
  name: 'tcp',
  typed_config: of('filters.network.tcp_proxy.v3.TcpProxy', { stat_prefix: 'own', cluster }),
})
const listener = (name: string, port: number, filter: object) =>
  JSON.stringify({ name, address: at(port), filterChains: [{ filters: [filter] }] })

t.test('what is not understood is passed on, or refused where the intentions depend on it', async t => {
  const read = (text: string) => readJson(resourceTypes.listener, text)
  const unknown = { name: 'x', typed_config: of('filters.network.echo.v3.Echo', { a: 1 }) }
  const typed_config = { '@type': 'type.googleapis.com/xds.type.v3.TypedStruct', type_url: unknown.typed_config['@type'], value: { a: 1 } }
  t.same(read(listener('l', 1, unknown)), { name: 'l', address: at(1), filter_chains: [{ filters: [{ name: 'x', typed_config }] }] })
  t.throws(() => read(listener('l', 1, manager({ misspelt: 1 }))), /misspelt/)
  t.throws(() => read('{"@type": "type.googleapis.com/envoy.api.v2.Listener"}'), /@type is not/)
  t.throws(() => read('[]'), /not an object/)
  t.throws(() => read(`{"a":${'['.repeat(100)}${']'.repeat(100)}}`), /nested/)
})

t.test('the calls of upstreams do not mix, whatever their clusters are called', async t => {
  const self = {
    kind: 'sidecar',
    proxyId: 'p',
    service: 'web',
    serviceId: '',
    datacenter: 'dc1',
    trustDomain: 't.consul',
    spiffeId: '',
    protocol: 'tcp',
  }
  const clustersOf = (names: Record<string, string | undefined>) => {
    const clusterJson = (name: string) =>
      JSON.stringify({ name, type: 'EDS', eds_cluster_config: { service_name: 'x', eds_config: { ads: {} } } })
    const upstreams = Object.fromEntries(
      Object.entries(names).map(([upstream, name]) => [upstream, name ? { clusterJson: clusterJson(name) } : {}]),
    )
    const place = { address: '127.0.0.1', port: 1 }
    const values = [
      ['self', 'p', Self.parse({ ...self, listen: place, app: place, defaultAction: 'deny', envoy: { upstreams } })],
      ['roots', '@local', { trustDomain: 't.consul', peer: '', pems: [] }],
      ...Object.keys(names).map(name => [
        'upstream',
        name,
        {
          service: name,
          peer: '',
          protocol: 'tcp',
          listen: place,
          sni: `${name}.sni`,
          spiffeIds: [`spiffe://t.consul/${name}`],
          endpoints: name,
        },
      ]),
    ]
    const plan = compile(
      new Map(values.map(([kind, name, value]) => [`${kind as string}/${name as string}`, { kind, name, value, version: '1' }])) as never,
    )!
    const made = translate(plan, { leaf: { certPem: '', keyPem: '' }, linked: () => undefined, inline: () => undefined }, surroundings)
    const clusters = new Map(made.all('cluster')) as Map<string, any>
    const listeners = [...made.all('listener')].filter(([name]) => name !== 'isthmus_revocations')
    return listeners.map(([, each]: any) => {
      const { name, transport_socket, eds_cluster_config } = clusters.get(each.filter_chains[0].filters.at(-1).typed_config.cluster)
      return [name, transport_socket?.typed_config.sni, eds_cluster_config?.service_name].filter(Boolean).join(' ')
    })
  }
  t.same(clustersOf({ a: 'tuned', b: 'tuned', c: 'local_app' }), ['local_app', 'tuned a.sni', 'b~tuned b.sni', 'c~local_app c.sni'])
  t.same(clustersOf({ a: 'b.sni', b: undefined }), ['local_app', 'b.sni a.sni', 'b~b.sni b.sni'])
  t.same(clustersOf({ 'query q': undefined }), ['local_app', 'q.default.dc1.query.t.consul query q.sni'])
})

t.test('they get the TLS of the mesh and the intentions', { skip }, async t => {
  const host = await startHost(t, 'dc1')
  const { cluster } = host
  const app = createServer(echo('api')).listen(0, '127.0.0.1').unref()
  await once(app, 'listening')
  const [Port, usual, own] = (await freePorts(3)) as [number, number, number]
  await cluster.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  const Permissions = [{ Action: 'deny', HTTP: { PathPrefix: '/admin' } }]
  const intend = (source: object) =>
    cluster.api('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', ...source }] })
  await intend({ Permissions })
  const mutation = { request_mutations: [{ append: { header: { key: 'x-own', value: 'filter' } } }] }
  const forRequests = manager({
    statPrefix: 'own',
    routeConfig: { virtualHosts: [{ name: 'all', domains: ['*'], routes: [{ match: { prefix: '/' }, route: { cluster: 'mine' } }] }] },
    httpFilters: [
      { name: 'mutation', typedConfig: of('filters.http.header_mutation.v3.HeaderMutation', { mutations: mutation }) },
      { name: 'router', typedConfig: of('filters.http.router.v3.Router') },
    ],
  })
  const endpoints = [{ lb_endpoints: [{ endpoint: { address: at((app.address() as AddressInfo).port) } }] }]
  const envoy_local_cluster_json = JSON.stringify({ name: 'mine', load_assignment: { cluster_name: 'mine', endpoints } })
  const registerApi = (envoy_public_listener_json: string) =>
    cluster.api('PUT', '/v1/agent/service/register', {
      Kind: 'connect-proxy',
      Name: 'api-proxy',
      Port,
      Proxy: { DestinationServiceName: 'api', Config: { envoy_public_listener_json, envoy_local_cluster_json } },
    })
  t.match((await registerApi(listener('public', Port, forRequests))).headers['x-isthmus-note'], /only an Envoy gets it/)
  const envoy_cluster_json = JSON.stringify({
    name: 'theirs',
    type: 'EDS',
    edsClusterConfig: { edsConfig: { ads: {} } },
    connectTimeout: '7s',
  })
  const registerWeb = (Config: object) => {
    const Proxy = {
      Upstreams: [{ DestinationName: 'api', LocalBindPort: usual, Config }],
      Config: { envoy_listener_tracing_json: '{"max_path_tag_length": 77}' },
    }
    return cluster.api('PUT', '/v1/agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: { Proxy } } })
  }
  await registerWeb({ envoy_cluster_json, balance_outbound_connections: 'exact_balance' })
  const [api, web] = await Promise.all([startEnvoy(t, host, 'api-proxy'), startEnvoy(t, host, 'web-sidecar-proxy')])
  const seen = await until('a request crosses', async () => (await call(usual, '/')).json as Seen | undefined)
  t.match(seen.headers, { 'x-own': 'filter', 'x-forwarded-client-cert': /svc\/web/ })
  for (const path of ['/admin', '//admin', '/%61dmin']) t.equal((await call(usual, path)).status, 403, path)
  t.ok((await web.count('cluster.theirs.upstream_rq_total')) > 0)
  t.match(
    (await call(web.admin, '/config_dump')).text,
    /"max_path_tag_length": 77[^]*exact_balance|exact_balance[^]*"max_path_tag_length": 77/,
  )

  await registerWeb({ envoy_cluster_json, envoy_listener_json: listener('to-api', own, tcpProxy('theirs')) })
  const status = () =>
    call(own, '/').then(
      answer => answer.status,
      () => 0,
    )
  await until('the own listener serves', async () => (await status()) === 200)
  await registerApi(listener('public', Port, tcpProxy('mine')))
  t.ok(await until('permissions for requests allow no connection', async () => (await status()) === 0))
  await intend({ Action: 'allow' })
  await until('a connection is allowed', async () => (await status()) === 200)
  t.same(await api.count('update_rejected'), 0, 'the Envoy of api rejected no update')
  t.same(await web.count('update_rejected'), 0, 'the Envoy of web rejected no update')

  const problems = async () =>
    /isthmus_xds_problems\{proxy="api-proxy".*\} (\d+)/.exec((await cluster.api('GET', '/v1/agent/metrics?format=prometheus')).text)?.[1]
  await registerApi(listener('public', Port, { name: 'x', typed_config: of('filters.network.none.v3.None') }))
  t.ok(await until('the refusal is counted', problems))
  t.equal(await status(), 200, 'the former listener stays')
  await intend({ Action: 'deny' })
  t.ok(await until('it gets the new intentions', async () => (await status()) === 0))
  await registerApi(listener('public', Port, tcpProxy('mine')))
  await until('it is not counted any more', async () => (await problems()) === undefined)
  t.match((await registerApi('{')).headers['x-isthmus-note'], /must be JSON/)
  await until('the listener is gone', async () => !(await call(api.admin, '/listeners')).text.includes(`:${Port}`))
  const warning = 'envoy_public_listener_json cannot be read, so that port stays closed'
  await t.resolves(until('the agent logs the cause', async () => cluster.agent.log().includes(warning)))
})
