// Services and checks of configuration files are registered with their tokens, or with those that the agent has for them.
import t from 'tap'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { call } from '../../../support/processes.ts'

const root = '11111111-2222-3333-4444-555555555555'
const [ofApi, ofWeb, ofNode] = ['a', 'b', 'c'].map(each => `${each}1111111-2222-3333-4444-555555555555`) as [string, string, string]

t.test('a definition reaches the catalog if its token may write it', async t => {
  const dir = t.testdir({})
  const services = [
    { name: 'web', port: 1, connect: { sidecar_service: {} } },
    { name: 'api', port: 2, token: ofApi, check: { ttl: '1h', status: 'passing' } },
  ]
  const checks = [{ id: 'disk', name: 'disk', ttl: '1h', status: 'passing' }]
  const start = (acl: object) =>
    agentWithHttp({ grpc: false, dir, config: { services, checks, acl: { enabled: true, default_policy: 'deny', ...acl } } })
  const tokens = { initial_management: root }
  let agent = await start({ tokens })
  const api = async (method: string, path: string, body?: unknown) => {
    const answer = await call(agent.server.port, path, { method, body, headers: { 'X-Consul-Token': root } })
    if (answer.status !== 200) throw new Error(`${method} ${path}: ${answer.status} ${answer.text}`)
    return answer.json as Record<string, unknown>
  }
  const registered = async () => {
    const checksOfNode = (await api('GET', '/v1/health/node/alpha')) as unknown as { CheckID: string }[]
    return [Object.keys(await api('GET', '/v1/catalog/services')).sort(), checksOfNode.map(each => each.CheckID).sort()]
  }
  t.same(await registered(), [['consul'], ['serfHealth']], 'without tokens there is the server alone')
  t.same(Object.keys(await api('GET', '/v1/agent/services')).sort(), ['api', 'web', 'web-sidecar-proxy'], 'the agent has them all the same')

  await api('PUT', '/v1/acl/token', { SecretID: ofApi, ServiceIdentities: [{ ServiceName: 'api' }] })
  await api('PUT', '/v1/acl/token', { SecretID: ofWeb, ServiceIdentities: [{ ServiceName: 'web' }] })
  await api('PUT', '/v1/acl/token', { SecretID: ofNode, NodeIdentities: [{ NodeName: 'alpha', Datacenter: 'dc1' }] })
  await api('PUT', '/v1/agent/token/config_file_service_registration', { Token: ofWeb })
  const withServices = ['api', 'consul', 'web', 'web-sidecar-proxy']
  const ofServices = ['serfHealth', 'service:api', 'service:web-sidecar-proxy:1', 'service:web-sidecar-proxy:2']
  t.same(await registered(), [withServices, ofServices])
  await api('PUT', '/v1/agent/token/config_file_service_registration', { Token: '' })
  await api('PUT', '/v1/agent/token/default', { Token: ofNode })
  t.same(await registered(), [withServices, ['disk', ...ofServices]], 'and what is there stays')

  const { json: own } = await call(agent.server.port, '/v1/acl/token/self', { headers: { 'X-Consul-Token': ofApi } })
  await api('DELETE', `/v1/acl/token/${(own as { AccessorID: string }).AccessorID}`)
  await api('PUT', '/v1/agent/check/fail/service:api')
  const [health] = (await api('GET', '/v1/health/checks/api')) as unknown as { Status: string }[]
  t.equal(health!.Status, 'critical', 'the health of a registered service is told though its token is gone')
  await agent.close()

  agent = await start({ tokens })
  t.teardown(() => agent.close())
  t.same(await registered(), [withServices, ['disk', ...ofServices]], 'also after a restart')
})

t.test('the report names definitions whose tokens are missing', async t => {
  const services = [{ name: 'web', port: 1 }]
  const agent = await agentWithHttp({ grpc: false, config: { acl: { default_policy: 'deny' } } })
  t.teardown(() => agent.close())
  await agent.parts.acl.setMode('report')
  t.equal(agent.parts.acl.mayRegister('', [{ resource: 'service', access: 'write', name: services[0]!.name }]), true)
  t.match(agent.parts.acl.denials.list(), [{ from: 'configuration', permission: { resource: 'service', access: 'write', name: 'web' } }])
})
