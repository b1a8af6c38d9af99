// Requests of the command and the proxies of an earlier release, through a client agent.
import { get, type IncomingMessage } from 'node:http'
import { createInterface } from 'node:readline'
import { buffer } from 'node:stream/consumers'
import t from 'tap'
import { readArchive } from '../../../src/agent/state/backup/archive-with-key.ts'
import { internalApi } from '../../../src/wire/proxies/internal-api.ts'
import { ClusterProcess, until } from '../../support/processes.ts'
import { dataFormat } from '../../../src/lib/version.ts'
import { appSettingsHeader, capabilitiesHeader, exposesChecksHeader } from '../../../src/wire/snapshots/proxy-capabilities.ts'

t.setTimeout(120_000)
const root = '11111111-2222-4333-8444-555555555555'
const encrypt = Buffer.alloc(32, 7).toString('base64')
const acl = { enabled: true, default_policy: 'deny', tokens: { default: root, agent: root } }
const server = await ClusterProcess.start('dc1', { encrypt, acl: { ...acl, tokens: { ...acl.tokens, initial_management: root } } })
t.teardown(() => server.stop())
const host = await ClusterProcess.start('dc1', {
  node_name: 'host',
  server: false,
  encrypt,
  acl,
  retry_join: [`127.0.0.1:${server.ports.server}`],
})
t.teardown(() => host.stop())
const ask = (path: string, headers: object) =>
  new Promise<IncomingMessage>((resolve, reject) => {
    get({ host: '127.0.0.1', port: host.ports.http, path, agent: false, headers: { ...headers, 'x-consul-token': root } }, resolve).on(
      'error',
      reject,
    )
  })

t.test('only the earlier command gets a sealed backup', async t => {
  const hasKey = async (headers: object) =>
    (await readArchive(await buffer(await ask('/v1/snapshot', headers)))).saved.some(({ value }) => value.includes('PRIVATE KEY'))
  t.same(await hasKey({ connection: 'close' }), false, 'the earlier command gets no readable CA key')
  t.same(await hasKey({}), true, 'another client gets the CA key')
})

t.test('a proxy that ignores RequestNormalization is a problem while it is connected', async t => {
  await server.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await server.api('PUT', '/v1/config', { Kind: 'mesh', HTTP: { Incoming: { RequestNormalization: { MergeSlashes: true } } } })
  await host.api('PUT', '/v1/agent/service/register', { Name: 'api', Port: 9, Connect: { SidecarService: {} } })
  await until('the server has it', async () => (await server.api('GET', '/v1/catalog/services')).text.includes('api-sidecar-proxy'))
  const path = internalApi.snapshot('api-sidecar-proxy')
  const [current, earlier] = [await ask(path, { [exposesChecksHeader]: '1' }), await ask(path, {})]
  t.teardown(() => void current.destroy())
  const isReported = async () => (await server.cli('top', '--once')).stdout.includes('RequestNormalization')
  t.ok(await until('it is reported', isReported))
  earlier.destroy()
  t.ok(await until('it is resolved', async () => !(await isReported())))
})

t.test('so is one that ignores a source address or a Host header', async t => {
  await server.api('PUT', '/v1/config', {
    Kind: 'service-defaults',
    Name: 'db',
    Protocol: 'http',
    Meta: { 'isthmus-host-header': 'localhost' },
  })
  const Proxy = { Config: { isthmus_source_address: '127.0.0.6' } }
  await host.api('PUT', '/v1/agent/service/register', { Name: 'db', Port: 9, Connect: { SidecarService: { Proxy } } })
  await until('the server has it', async () => (await server.api('GET', '/v1/catalog/services')).text.includes('db-sidecar-proxy'))
  const path = internalApi.snapshot('db-sidecar-proxy')
  const features = { [exposesChecksHeader]: '1' }
  const [current, earlier] = [await ask(path, { ...features, [appSettingsHeader]: '1' }), await ask(path, features)]
  t.teardown(() => void current.destroy())
  const reported = async () =>
    (await server.cli('top', '--once')).stdout.match(/ignores isthmus_source_address|Host header of db is not set/g) ?? []
  t.ok(await until('both are reported', async () => (await reported()).length === 2))
  earlier.destroy()
  t.ok(await until('both are resolved', async () => (await reported()).length === 0))
})

t.test('a proxy that cannot apply the source address host gets no way to its app', async t => {
  const write = () =>
    server.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'broker', Meta: { 'isthmus-source-address': 'host' } })
  await write()
  await host.api('PUT', '/v1/agent/service/register', { Name: 'broker', Port: 9, Connect: { SidecarService: {} } })
  await until('the server has it', async () => (await server.api('GET', '/v1/catalog/services')).text.includes('broker-sidecar-proxy'))
  const selfFor = async (headers: object) => {
    const input = await ask(internalApi.snapshot('broker-sidecar-proxy'), {
      [exposesChecksHeader]: '1',
      [appSettingsHeader]: '1',
      ...headers,
    })
    t.teardown(() => void input.destroy())
    for await (const line of createInterface({ input }).on('error', () => {}))
      if (line.includes('"kind":"self"')) return (JSON.parse(line) as { value: object }).value
    return undefined
  }
  t.match(
    await selfFor({ [capabilitiesHeader]: 'host-source,of-a-later-release' }),
    { app: { port: 9, sourceAddress: 'host' } },
    'a current proxy gets the setting',
  )
  t.match(await selfFor({}), { app: { port: 0 }, refusesCallers: true }, 'an earlier one refuses callers')
  const isReported = async () => (await server.cli('top', '--once')).stdout.includes('broker-sidecar-proxy refuses all callers')
  t.ok(await until('it is reported', isReported), 'top reports it')
  t.match((await write()).headers['x-isthmus-note'], 'refuses all callers', 'a write of the setting warns')
  t.equal((await host.api('GET', internalApi.dataFormat)).json, dataFormat, "the client agent relays the servers' format")
})
