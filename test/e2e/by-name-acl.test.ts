// What the token of a client-only sidecar permits, and what it learns by asking for names.
import t from 'tap'
import { createLogger } from '../../src/lib/log.ts'
import { clientOnlyId } from '../../src/mesh/catalog/client-only.ts'
import { Sidecar } from '../../src/proxy/sidecar.ts'
import { internalApi } from '../../src/wire/proxies/internal-api.ts'
import { call, ClusterProcess, until } from '../support/processes.ts'

const cluster = await ClusterProcess.startInsecure('dc1', {
  acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: 'root' } },
})
t.teardown(() => cluster.stop())
const put = (path: string, body: object, token = 'root') =>
  call(cluster.ports.http, path, { method: 'PUT', body, headers: { 'x-consul-token': token } })
const Rules = 'service "web" { policy = "write" }'
const { ID } = (await put('/v1/acl/policy', { Name: 'web', Rules })).json as { ID: string }
const { SecretID: token } = (await put('/v1/acl/token', { Policies: [{ ID }] })).json as { SecretID: string }
await put('/v1/agent/service/register', { Name: 'vault', Port: 9, Connect: { SidecarService: {} } })

t.test('a token calls only as its own service, whatever it registers', async t => {
  t.equal((await put('/v1/agent/service/register', { Name: 'web', ID: clientOnlyId('vault') }, token)).status, 200)
  t.equal((await put(internalApi.sign(clientOnlyId('vault')), { CSR: 'x' }, token)).status, 403)
  const run = (name: string) => cluster.cli('run', '--as', name, '--token', token, '--', process.execPath, '-p', '1')
  t.match(await run('vault'), { code: 1, stdout: /^$/, stderr: /service:write/ })
  t.match(await run('web'), { code: 0, stdout: '1\n' })
})

t.test('a service resolves, by name or address, only once the token may read it', async t => {
  const agent = { url: `http://127.0.0.1:${cluster.ports.http}`, token }
  const sidecar = new Sidecar({ proxyId: clientOnlyId('web'), agent, logger: createLogger({ level: 'error' }) })
  t.teardown(() => sidecar.close())
  await sidecar.start()
  await sidecar.serving()
  const lookUp = (key: string) => sidecar.resolver.lookUp(key)
  t.equal(JSON.stringify(await lookUp('vault')).replaceAll('vault', 'absent'), JSON.stringify(await lookUp('absent')))
  t.equal(JSON.stringify(await lookUp('240.0.0.1')).replace('240.0.0.1', '240.9.9.9'), JSON.stringify(await lookUp('240.9.9.9')))
  const resolve = () => cluster.cli('resolve', '240.0.0.1', '--token', token)
  t.match(await resolve(), { code: 1, stderr: /neither a name nor a virtual address/ }, 'the command learns no more than the sidecar')
  await put(`/v1/acl/policy/${ID}`, { Name: 'web', Rules: `${Rules} service "vault" { policy = "read" }` })
  for (const key of ['vault', '240.0.0.1']) await until(key, async () => (await lookUp(key)).upstream === 'vault')
  t.match(await resolve(), { code: 0, stdout: 'vault\n' })
})
