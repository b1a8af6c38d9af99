// A proxy gets what the token of its registration permits, once its own token has service:write on it.
import { randomBytes } from 'node:crypto'
import t from 'tap'
import { Backoff } from '../../../src/lib/time/backoff.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { InternalClient } from '../../../src/api-client/internal-client.ts'
import { SnapshotClient } from '../../../src/proxy/control/snapshot-client.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'

const encrypt = randomBytes(32).toString('base64')
const acl = { enabled: true, default_policy: 'deny', tokens: { initial_management: 'root', agent: 'root' } }
const server = await ClusterProcess.startInsecure('dc1', { server: true, encrypt, acl })
const joining = { server: false, encrypt, retry_join: [`127.0.0.1:${server.ports.server}`], acl: { tokens: { agent: 'root' } } }
const client = await ClusterProcess.startInsecure('dc1', { ...joining, node_name: 'host', bind_addr: '127.0.0.2' })
t.teardown(() => Promise.all([client.stop(), server.stop()]))

for (const [name, at] of Object.entries({ 'a client agent': client, 'a server': server })) {
  t.test(`at ${name}`, async t => {
    const send = (path: string, body?: object, token = 'root') =>
      call(at.ports.http, `/v1/${path}`, { method: body ? 'PUT' : 'DELETE', body, headers: { 'x-consul-token': token } })
    const tokenOf = async (...names: string[]) =>
      (await send('acl/token', { ServiceIdentities: names.map(ServiceName => ({ ServiceName })) })).json as {
        AccessorID: string
        SecretID: string
      }
    const [own, stranger, registrar] = await Promise.all([tokenOf('egress'), tokenOf('web'), tokenOf('egress', 'db')])
    const proxyId = 'other-sidecar-proxy'
    const register = (token: string) =>
      send('agent/service/register', { Kind: 'terminating-gateway', ID: proxyId, Name: 'egress', Port: 9 }, token)
    // The permission is checked before the CSR is read.
    const maySign = async (Service: string, token = own) =>
      !/Permission denied/.test((await send(`internal/isthmus/sign/${proxyId}`, { CSR: 'x', Service }, token.SecretID)).text)
    await send('config', { Kind: 'terminating-gateway', Name: 'egress', Services: [{ Name: 'db' }, { Name: 'vault' }] })
    await register(registrar.SecretID)
    await at.restartAgent()
    let linked: string | undefined
    const snapshots = new SnapshotClient({
      agent: new InternalClient({ url: `http://127.0.0.1:${at.ports.http}`, token: own.SecretID }),
      proxyId,
      logger: silentLogger(),
      backoff: new Backoff({ firstMs: 50, maxMs: 50, jitter: 0 }),
      onSnapshot: all => (linked = [...all.values()].flatMap(each => (each.kind === 'linked' ? each.name : [])).join()),
    })
    snapshots.start()
    t.teardown(() => snapshots.close())
    const links = (names: string) => until(`it links "${names}"`, async () => linked === names)
    await links('db')
    t.same(await maySign('db'), true, 'the gateway may request a certificate for db')
    t.same(await maySign('vault'), false, 'it may not for vault, which its registration token may not write')
    t.same(await maySign('db', stranger), false, 'the token of another service may not request one')
    await send(`acl/token/${registrar.AccessorID}`)
    await links('')
    t.notOk(await maySign('db'))
    await register('root')
    await links('db,vault')
    await register(own.SecretID)
    await links('')
    await send('agent/service/register', { Name: 'other' })
    t.notOk(await maySign('db'), 'the id of a sidecar does not earn it the token of that service')
  })
}

t.test('a restore into a new cluster keeps the token of a registration', async t => {
  const fresh = await ClusterProcess.startInsecure('dc1', { acl })
  t.teardown(() => fresh.stop())
  const put = ({ ports }: ClusterProcess, path: string, body: object, token = 'root') =>
    call(ports.http, `/v1/${path}`, { method: 'PUT', body, headers: { 'x-consul-token': token } })
  await put(server, 'agent/service/register', { Kind: 'terminating-gateway', Name: 'egress', Port: 10 })
  const { SecretID } = (await put(server, 'acl/token', { ServiceIdentities: [{ ServiceName: 'egress' }] })).json as { SecretID: string }
  const file = `${server.directory}/backup`
  t.match(await server.cli('snapshot', 'save', '-token=root', file), { code: 0 })
  t.match(await fresh.cli('snapshot', 'restore', '-token=root', file), { code: 0 })
  t.match((await put(fresh, 'internal/isthmus/sign/egress', { CSR: 'x', Service: 'db' }, SecretID)).text, /CSR|certificate|PEM/)
})
