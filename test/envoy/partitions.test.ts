// Envoys, sidecars and the mesh in an app call between two admin partitions of a real agent, directly and through mesh gateways.
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import t from 'tap'
import { silentLogger } from '../../src/lib/log.ts'
import { startSidecar } from '../../src/proxy/sidecar.ts'
import { Apps } from '../in-process/scene.ts'
import { freePorts } from '../support/free-ports.ts'
import { call, cliPath, start, until } from '../support/processes.ts'
import { envoyBin, skip, startHost } from './envoy.ts'

t.setTimeout(600_000)

t.test('calls from the partition b to the partition a', { skip }, async t => {
  const { cluster, grpcPort } = await startHost(t, 'dc1')
  const url = `http://127.0.0.1:${cluster.ports.http}`
  const ports = await freePorts(14)
  const port = () => ports.pop()!
  const put = (partition: string, path: string, body: object) => cluster.api('PUT', `/v1/${path}?partition=${partition}`, body)
  const register = (partition: string, Service: string, more: object) =>
    put(partition, 'catalog/register', { Node: 'host', Address: '127.0.0.1', Service: { Service, Port: port(), ...more } })
  const addSidecar = (partition: string, name: string, Proxy: object) =>
    register(partition, `${name}-proxy`, { Kind: 'connect-proxy', Proxy: { DestinationServiceName: name, LocalServicePort: 9, ...Proxy } })
  const runEnvoy = async (partition: string, id: string) => {
    const admin = port()
    const flags = [
      '--http-addr',
      url,
      '--partition',
      partition,
      '--node-name',
      'host',
      '--proxy-id',
      id,
      '--admin-bind',
      `127.0.0.1:${admin}`,
    ]
    const own = [
      '--grpc-addr',
      `127.0.0.1:${grpcPort}`,
      '--envoy-binary',
      envoyBin!,
      '--ignore-envoy-compatibility',
      '--',
      '--concurrency',
      '1',
    ]
    const running = start(process.execPath, [cliPath, 'connect', 'envoy', ...flags, ...own])
    t.teardown(() => running.stop())
    await until(`the Envoy ${id} is ready`, async () => (await call(admin, '/ready')).status === 200).catch((error: Error) => {
      throw new Error(`${error.message}; it said: ${running.log().slice(-2000)}`)
    })
    return admin
  }
  const app = createServer(({ headers }, response) =>
    response.end(/consul(\/[^;,]*)$/.exec(String(headers['x-forwarded-client-cert']))?.[1]),
  )
  await once(app.listen(0, '127.0.0.1').unref(), 'listening')
  for (const Name of ['a', 'b']) {
    await cluster.api('PUT', '/v1/partition', { Name })
    await put(Name, 'config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
    await register(Name, 'gateway', { Kind: 'mesh-gateway' })
  }
  await put('a', 'config', { Kind: 'exported-services', Name: 'a', Services: [{ Name: 'api', Consumers: [{ Partition: 'b' }] }] })
  const allow = (...names: string[]) =>
    put('a', 'config', { Kind: 'service-intentions', Name: 'api', Sources: names.map(Name => ({ Name, Partition: 'b', Action: 'allow' })) })
  await allow('web', 'shop', 'job')
  const [ofWeb, ofShop] = [port(), port()]
  const toApi = { DestinationName: 'api', DestinationPartition: 'a' }
  await addSidecar('a', 'api', { LocalServicePort: (app.address() as AddressInfo).port })
  await addSidecar('b', 'web', { Upstreams: [{ ...toApi, LocalBindPort: ofWeb }] })
  await register('b', 'shop', {})
  await addSidecar('b', 'shop', { Upstreams: [{ ...toApi, LocalBindPort: ofShop, MeshGateway: { Mode: 'local' } }] })
  const shop = await startSidecar({ proxyId: 'shop-proxy', agent: { url, node: 'host', partition: 'b' }, logger: silentLogger() })
  t.teardown(() => shop.close())
  const [web, , ...gateways] = await Promise.all([
    runEnvoy('b', 'web-proxy'),
    runEnvoy('a', 'api-proxy'),
    runEnvoy('a', 'gateway'),
    runEnvoy('b', 'gateway'),
  ])
  const answer = (at: number, status: number) => until(`${status} comes`, () => call(at, '/').then(each => each.status === status && each))

  t.equal((await answer(ofWeb, 200)).text, '/ap/b/ns/default/dc/dc1/svc/web')
  t.equal((await answer(ofShop, 200)).text, '/ap/b/ns/default/dc/dc1/svc/shop')
  for (const admin of gateways)
    t.match((await call(admin, '/stats')).text, /^cluster\.api\.default\.a\.dc1\.internal-v1\..*upstream_cx_total: [1-9]/m)
  const { text: metrics } = await call(web, '/stats/prometheus')
  t.match(
    metrics,
    /^envoy_cluster_upstream_rq_total\{(?=.*source_partition="b")(?=.*destination_partition="a")(?=.*destination_service="api")(?=.*destination_datacenter="dc1").*\} [1-9]/m,
  )
  t.match(metrics, /^envoy_http_downstream_rq_total\{(?=.*upstream_service="api")(?=.*upstream_partition="a")/m)

  const apps = new Apps(cluster)
  t.teardown(() => apps.stop())
  const connect = { sidecar_service: { port: port(), proxy: { upstreams: [{ ...toApi, LocalBindPort: ofShop }] } } }
  await shop.close()
  const service = apps.write('job.json', JSON.stringify({ service: { name: 'job', port: 9, connect } }))
  const program = `for (const form of ['virtual', 'service']) console.log(await (await fetch('http://api.' + form + '.a.ap.dc1.dc.consul/')).text())`
  const lines = await apps.output(program, {
    service,
    env: { CONSUL_PARTITION: 'b', ISTHMUS_NODE: 'job--1', ISTHMUS_ADDRESS: '127.0.0.1' },
  })
  t.same(lines, Array(2).fill('/ap/b/ns/default/dc/dc1/svc/job'))

  await allow('shop')
  t.ok(await answer(ofWeb, 403))
})
