// The snapshot requests of proxies of other releases, through a client agent.
import { get, type IncomingMessage } from 'node:http'
import { createInterface } from 'node:readline'
import t from 'tap'
import { internalApi } from '../../../src/wire/proxies/internal-api.ts'
import { ClusterProcess, until } from '../../support/processes.ts'
import { dataFormat, previousRelease, protocol } from '../../../src/lib/version.ts'
import { capabilitiesHeader } from '../../../src/wire/snapshots/proxy-capabilities.ts'

t.setTimeout(120_000)
const root = '11111111-2222-4333-8444-555555555555'
const encrypt = Buffer.alloc(32, 7).toString('base64')
const acl = { enabled: true, default_policy: 'deny', tokens: { default: root, agent: root } }
const server = await ClusterProcess.startInsecure('dc1', { encrypt, acl: { ...acl, tokens: { ...acl.tokens, initial_management: root } } })
t.teardown(() => server.stop())
const host = await ClusterProcess.startInsecure('dc1', {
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

async function connectProxy(name: string, capabilities: string): Promise<IncomingMessage> {
  await host.api('PUT', '/v1/agent/service/register', { Name: name, Port: 9, Connect: { SidecarService: {} } })
  await until('the server has it', async () => (await server.api('GET', '/v1/catalog/services')).text.includes(`${name}-sidecar-proxy`))
  return ask(internalApi.snapshot(`${name}-sidecar-proxy`), { [capabilitiesHeader]: capabilities })
}

const checkFails = (text: RegExp) =>
  until(`check reports ${text}`, async () => {
    const { code, stdout } = await server.cli('check')
    return code !== 0 && text.test(stdout)
  })

t.test('a proxy of the previous release is served, and fails check', async t => {
  const stream = await connectProxy('api', `traffic-reports,host-source,protocol-${previousRelease.protocol}`)
  t.equal(stream.statusCode, 200, 'it gets its snapshot')
  t.ok(await checkFails(/api-sidecar-proxy or its agent has not been upgraded/), 'check names it')
  stream.destroy()
})

t.test('an older proxy is refused, and named by check and by a revocation', async t => {
  await server.cli('share', 'db', '--with', 'web@east')
  const refused = await connectProxy('db', 'traffic-reports,host-source')
  t.match(String(await refused.toArray()), 'db-sidecar-proxy or its agent runs a release before 0.6.0. Upgrade it.', 'the refusal')
  t.ok(await checkFails(/sidecar of db on host is refused[^]*runs a release before 0.6.0/), 'check names it')
  const { code, stdout, stderr } = await server.cli('unshare', 'db', '--with', 'web@east')
  t.not(code, 0, 'the revocation fails')
  t.match(stdout + stderr, /sidecar of db on host is refused.*runs a release before 0.6.0/, 'and names the proxy')
  t.notMatch((await server.cli('share', '--format', 'json')).stdout, '"active"', 'although it is stored')
})

t.test('a proxy that does not support the source address host cannot reach its app', async t => {
  const write = () =>
    server.api('PUT', '/v1/config', { Kind: 'service-defaults', Name: 'broker', Meta: { 'isthmus-source-address': 'host' } })
  await write()
  const selfFor = async (more: string) => {
    const input = await connectProxy('broker', `traffic-reports,protocol-${protocol},${more}`)
    t.teardown(() => void input.destroy())
    for await (const line of createInterface({ input }).on('error', () => {}))
      if (line.includes('"kind":"self"')) return (JSON.parse(line) as { value: object }).value
    return undefined
  }
  t.match(await selfFor('host-source,of-a-later-release'), { app: { port: 9, sourceAddress: 'host' } }, 'a proxy on Linux gets the setting')
  t.match(await selfFor(''), { app: { port: 0 }, refusesCallers: true }, 'another refuses callers')
  const isReported = async () => (await server.cli('top', '--once')).stdout.includes('broker-sidecar-proxy refuses all callers')
  t.ok(await until('it is reported', isReported), 'top reports it')
  t.match((await write()).headers['x-isthmus-note'], 'refuses all callers', 'a write of the setting warns')
  t.equal((await host.api('GET', internalApi.dataFormat)).json, dataFormat, "the client agent relays the servers' format")
})
