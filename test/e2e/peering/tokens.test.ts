// A mesh with ACLs: an agent and two sidecars, each with a token for its own service. Requests without such a token are refused.
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { pino } from 'pino'
import t from 'tap'
import { silentLogger, startAgent, startGateway, startSidecar } from '../../../src/index.ts'
import { askUdp, digQuery } from '../../agent/mesh/dns/client.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call } from '../../support/processes.ts'
import { until } from '../../support/until.ts'

const root = '11111111-2222-3333-4444-555555555555'

t.test('sidecars with the identities of their services serve, and a stranger sees nothing', async t => {
  const logger = silentLogger()
  const app = createServer((incoming, outgoing) => outgoing.end(`api answers ${incoming.url}`))
  await new Promise<void>(resolve => app.listen(0, '127.0.0.1', resolve))
  t.teardown(() => app.close())
  const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: root } }
  const flags = { node_name: 'alpha', ports: { http: 0, dns: 0, grpc: -1, grpc_tls: 0 }, acl, default_intention_policy: 'allow' }
  const agent = await startAgent({ dev: true, env: {}, flags }, { logger })
  t.teardown(() => agent.close())
  const { port: http } = new URL(agent.httpUrl)
  const api = async (method: string, path: string, body: unknown, token = root) =>
    call(Number(http), path, { method, body, headers: token === '' ? {} : { 'X-Consul-Token': token } })
  const identity = async (name: string) => {
    const { json } = await api('PUT', '/v1/acl/token', { ServiceIdentities: [{ ServiceName: name }] })
    return json as { SecretID: string; AccessorID: string }
  }
  const [web, api1] = [await identity('web'), await identity('api')]
  const [port, apiSidecar, webSidecar] = await freePorts(3)
  const at = (app.address() as AddressInfo).port
  const apiService = { Name: 'api', Port: at, Connect: { SidecarService: { Port: apiSidecar } } }
  t.equal((await api('PUT', '/v1/agent/service/register', apiService, web.SecretID)).status, 403, 'a service registers itself only')
  t.equal((await api('PUT', '/v1/agent/service/register', apiService, api1.SecretID)).status, 200)
  const proxy = { Upstreams: [{ DestinationName: 'api', LocalBindPort: port }] }
  const webService = { Name: 'web', Port: 9, Connect: { SidecarService: { Port: webSidecar, Proxy: proxy } } }
  t.equal((await api('PUT', '/v1/agent/service/register', webService, web.SecretID)).status, 200)
  const start = (name: string, token: string) =>
    startSidecar({ agent: { url: agent.httpUrl, token }, proxyId: `${name}-sidecar-proxy`, logger })
  const sidecars = await Promise.all([start('web', web.SecretID), start('api', api1.SecretID)])
  t.teardown(() => Promise.all(sidecars.map(each => each.close())))
  await Promise.all(sidecars.map(each => each.ready()))
  const answer = await until('a call arrives', async () => {
    const response = await fetch(`http://127.0.0.1:${port}/hello`)
    return response.status === 200 && response.text()
  })
  t.equal(answer, 'api answers /hello')
  t.same((await api('GET', '/v1/catalog/services', undefined, '')).json, {})
  t.equal((await api('GET', '/v1/agent/connect/ca/leaf/api', undefined, web.SecretID)).status, 403, "no leaf of another's")
  const rcode = async () => (await askUdp(agent.dnsPort!, digQuery('api.service.consul', 'A')))!.readUInt8(3) & 0x0f
  t.equal(await rcode(), 3, 'no name without a token of the agent')
  await api('PUT', '/v1/agent/token/default', { Token: web.SecretID })
  t.equal(await rcode(), 0)
  await api('DELETE', `/v1/acl/token/${web.AccessorID}`, undefined)
  t.equal(await rcode(), 2, 'nor with one that is gone, which may be back')
  const still = await fetch(`http://127.0.0.1:${port}/still`)
  t.equal(still.status, 200, 'a sidecar keeps its plan when its token is gone')
})

t.test('a gateway warns of the rules that its token lacks, with which a peering passes', async t => {
  const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: root } }
  const flags = { node_name: 'alpha', ports: { http: 0, dns: -1, grpc: -1, grpc_tls: 0 }, acl }
  const agent = await startAgent({ dev: true, env: {}, flags }, { logger: silentLogger() })
  t.teardown(() => agent.close())
  const headers = { 'X-Consul-Token': root }
  const put = async (path: string, body: unknown) => {
    const { status, text, json } = await call(Number(new URL(agent.httpUrl).port), path, { method: 'PUT', body, headers })
    t.equal(status, 200, text)
    return json as { ID: string; SecretID: string }
  }
  const Rules = 'service "mesh-gateway" { policy = "write" }'
  const { ID } = await put('/v1/acl/policy', { Name: 'gateway', Rules })
  const { SecretID: token } = await put('/v1/acl/token', { Policies: [{ ID }] })
  const [port] = await freePorts(1)
  await put('/v1/agent/service/register', { Kind: 'mesh-gateway', Name: 'mesh-gateway', Token: token, Port: port, Address: '127.0.0.1' })
  await put('/v1/config', { Kind: 'mesh', Peering: { PeerThroughMeshGateways: true } })

  const lines: { msg: string; rules?: string[] }[] = []
  const logger = pino({}, { write: line => void lines.push(JSON.parse(line) as { msg: string }) })
  const admin = { host: '127.0.0.1', port: 0 }
  const gateway = await startGateway({ agent: { url: agent.httpUrl, token }, proxyId: 'mesh-gateway', admin, logger })
  t.teardown(() => gateway.close())
  const warnings = () =>
    lines.filter(({ msg }) => msg.startsWith('the token of this proxy may not read all services')).map(each => each.rules)
  const missing = await until('the warning', async () => warnings()[0])
  t.same(missing, ['node_prefix "" { policy = "read" }', 'service "consul" { policy = "read" }'])
  await put(`/v1/acl/policy/${ID}`, { Name: 'gateway', Rules: [Rules, ...missing].join('\n') })
  const serves = async () => {
    const { json } = await call(gateway.admin!.port, '/plan')
    return JSON.stringify(json).includes('"service":"consul"')
  }
  await until('the way to the server', serves)
  t.equal(warnings().length, 1)
})
