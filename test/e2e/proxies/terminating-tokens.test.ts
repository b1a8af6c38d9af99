// A terminating gateway gets the rules and the identity of a service only if its entry links that service and its token may write it.
import t from 'tap'
import { createCsr, createKey } from '../../../src/lib/tls/signing-request.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'

const root = '11111111-2222-3333-4444-555555555555'

t.test('a gateway acts only for linked services that its token may write', { timeout: 120_000 }, async t => {
  const cluster = await ClusterProcess.startInsecure('dc1', {
    acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: root } },
  })
  t.teardown(() => cluster.stop())
  const put = (path: string, body: object, token = root) =>
    call(cluster.ports.http, path, { method: 'PUT', body, headers: { 'x-consul-token': token } })
  const rules = (...names: string[]) =>
    `node_prefix "" { policy = "read" }\n${names.map(name => `service "${name}" { policy = "write" }`).join('\n')}`
  const { ID } = (await put('/v1/acl/policy', { Name: 'exit', Rules: rules('exit', 'db', 'unlinked') })).json as { ID: string }
  const { SecretID: token } = (await put('/v1/acl/token', { Policies: [{ ID }] })).json as { SecretID: string }
  await put('/v1/config', { Kind: 'terminating-gateway', Name: 'exit', Services: [{ Name: 'db' }, { Name: 'billing' }] })
  const [port] = await freePorts(1)
  const flags = ['--kind', 'terminating', '--name', 'exit', '--address', `127.0.0.1:${port}`, '--token', token]
  const gateway = await cluster.proxy('exit', 'gateway', ...flags)
  const plan = async () =>
    (await call(cluster.adminPort('exit'), '/plan')).json as {
      self: { trustDomain: string }
      services: { service: string; missing?: string }[]
    }
  const served = async () =>
    (await plan()).services
      .flatMap(({ service, missing }) => (missing ? [] : [service]))
      .sort()
      .join()
  t.equal(await served(), 'db')
  t.match(gateway.log(), /billing/, 'the log names the rule that is missing')

  const { trustDomain } = (await plan()).self
  const key = await createKey()
  const sign = async (Service: string, identity = Service) => {
    const CSR = createCsr(key, `spiffe://${trustDomain}/ns/default/dc/dc1/svc/${identity}`)
    return (await put('/v1/internal/isthmus/sign/exit', { CSR, Service }, token)).status
  }
  t.same(await sign('db'), 200, 'a linked service that the token may write is signed')
  t.same(await sign('billing'), 403, 'a linked service that it may not write is denied')
  t.same(await sign('unlinked'), 400, 'an unlinked service is rejected')
  t.same(await sign('db', 'billing'), 400, 'a request for another identity is rejected')

  await put(`/v1/acl/policy/${ID}`, { Name: 'exit', Rules: rules('exit', 'billing') })
  await until('the gateway follows its token', async () => (await served()) === 'billing')
})
