// A restriction is enforced, or its write is refused; a stored one is reported.
import t from 'tap'
import { against } from '../../cli/harness.ts'
import { agentWithHttp } from '../../support/scenes/agent-parts.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'

t.setTimeout(600_000)

t.test('restrictions that no proxy would enforce', async t => {
  const cluster = await ClusterProcess.startInsecure('east')
  t.teardown(() => cluster.stop())
  const put = (path: string, body: object) => cluster.api('PUT', `/v1/${path}`, body, true)
  const EnvoyExtensions = [{ Name: 'builtin/ext-authz' }]
  const provider = (URI: string, TLSCertificates?: object) => ({
    Kind: 'jwt-provider',
    Name: 'login',
    Meta: { 'isthmus-any-audience': 'true' },
    JSONWebKeySet: { Remote: { URI, JWKSCluster: { TLSCertificates } } },
  })
  const gateway = (...all: object[]) => ({
    Kind: 'api-gateway',
    Name: 'edge',
    Listeners: all.map((TLS, i) => ({ Name: `l${i}`, Hostname: `${i}.test`, Port: 8443, Protocol: 'http', TLS })),
  })
  const Certificates = [{ Kind: 'inline-certificate', Name: 'site' }]
  for (const [entry, text] of [
    [{ Kind: 'service-defaults', Name: 'api', EnvoyExtensions }, /ext-authz/],
    [{ Kind: 'proxy-defaults', Name: 'global', EnvoyExtensions: [{ Name: 'builtin/lua', Required: true }] }, /lua/],
    [{ Kind: 'mesh', TLS: { Incoming: { CipherSuites: ['TLS_AES_256_GCM_SHA384'] } } }, /no supported suite/],
    [provider('http://127.0.0.1:9', { TrustedCA: { Filename: 'ca.pem' } }), /not https/],
    [provider('https://127.0.0.1:9', { CaCertificateProviderInstance: { InstanceName: 'ca' } }), /TrustedCA/],
    [{ Kind: 'terminating-gateway', Name: 'exit', Services: [{ Name: 'db', SNI: 'db.test' }] }, /SNI but no CAFile/],
    [gateway({ MinVersion: 'TLSv1_3' }), /plain text/],
    [gateway({ Certificates }, { Certificates, MinVersion: 'TLSv1_3' }), /"l1" restricts TLS more than "l0"/],
  ] as const)
    t.match(await put('config', entry), { status: 500, text: new RegExp(`would not be enforced: .*${text.source}`) })
  const proxy = { Kind: 'connect-proxy', Port: 9, Proxy: { DestinationServiceName: 'api', EnvoyExtensions } }
  t.match(await put('agent/service/register', { ...proxy, Name: 'p' }), { status: 400, text: /ext-authz/ })

  const Rules = [{ Filters: { JWT: { Providers: [{ Name: 'login' }] } }, Services: [{ Name: 'api' }] }]
  for (const entry of [
    { Kind: 'service-defaults', Name: 'api', EnvoyExtensions: [{ Name: 'builtin/lua' }] },
    { Kind: 'mesh', TransparentProxy: { MeshDestinationsOnly: true } },
    provider('http://127.0.0.1:9'),
    { Kind: 'http-route', Name: 'admin', Parents: [{ Name: 'egde' }], Rules },
  ])
    t.equal((await put('config', entry)).status, 200, entry.Kind)
  t.match(await put('config', gateway({})), { status: 500, text: /http-route\/admin: .*"egde" does not exist/ })
  for (const Name of ['egde', 'edge']) await put('config', { ...gateway({}), Name })
  await cluster.api('DELETE', '/v1/config/api-gateway/egde')
  await put('catalog/register', { Node: 'n', Address: '127.0.0.1', Service: { ...proxy, Service: 'p' } })
  const { stdout } = await cluster.cli('top')
  for (const where of ['http-route/admin', 'mesh/mesh', 'the registration of p'])
    t.match(stdout, `A restriction in ${where} is not enforced`)
})

t.test('a jwt-provider needs Audiences, unless its Meta accepts any', async t => {
  const cluster = await ClusterProcess.startInsecure('east')
  t.teardown(() => cluster.stop())
  const provider = { Kind: 'jwt-provider', Name: 'login', JSONWebKeySet: { Local: { JWKS: 'e30=' } } }
  const put = (fields: object) => cluster.api('PUT', '/v1/config', { ...provider, ...fields }, true)
  const refusal = { status: 500, text: /without Audiences, the provider accepts every token/ }
  const isReported = async () => /jwt-provider\/login is not enforced: without Audiences/.test((await cluster.cli('check')).stdout)
  t.match(await put({}), refusal, 'a new provider is refused')
  await put({ Audiences: ['api'] })
  t.match(await put({}), refusal, 'the removal of its audiences is refused')
  t.match(await put({ Meta: { 'isthmus-any-audience': 'true' } }), { status: 200 }, 'the choice is accepted')
  t.notOk(await isReported(), 'the choice is no problem')
  t.match(await put({ Issuer: 'other' }), { status: 200 }, 'a stored provider without audiences can be changed')
  await t.resolves(until('check reports it', isReported), 'it is a problem without the choice')
})

t.test('check fails at an agent that ignores a restricting key of Consul', async t => {
  const dir = t.testdir()
  await (await agentWithHttp({ dir })).close()
  const agent = await agentWithHttp({ dir, config: { serf_lan_allowed_cidrs: ['127.0.0.0/8'] } })
  t.teardown(() => agent.close())
  t.match((await against(agent.url)(['check'])).stdout, /failed .*serf_lan_allowed_cidrs is not enforced/)
})

t.test('a check in a configuration file needs permission, on a server and on a client', async t => {
  const [root, none] = ['11111111-1111-4111-8111-111111111111', '22222222-2222-4222-8222-222222222222']
  const acl = { enabled: true, default_policy: 'deny' }
  const check = (id: string, more: object) => ({ id, name: id, ttl: '1h', ...more })
  const files = {
    encrypt: Buffer.alloc(32, 7).toString('base64'),
    services: [{ name: 'web', port: 80, token: root }],
    checks: [
      check('of-node-denied', { token: none }),
      check('of-node', { token: root }),
      check('of-web-denied', { service_id: 'web', token: none }),
      check('of-web', { service_id: 'web' }),
    ],
  }
  const server = await ClusterProcess.startInsecure('east', { ...files, acl: { ...acl, tokens: { initial_management: root } } })
  t.teardown(() => server.stop())
  const headers = { 'X-Consul-Token': root }
  await call(server.ports.http, '/v1/acl/token', { method: 'PUT', headers, body: { SecretID: none } })
  const joining = { node_name: 'host', server: false, retry_join: [`127.0.0.1:${server.ports.server}`] }
  const host = await ClusterProcess.startInsecure('east', { ...files, ...joining, acl: { ...acl, tokens: { agent: root } } })
  t.teardown(() => host.stop())
  for (const node of ['east-1', 'host']) {
    const ids = await until(
      'its checks are there',
      async () => (await call(server.ports.http, `/v1/health/node/${node}`, { headers })).text.match(/of-[a-z-]+/g) ?? undefined,
    )
    t.same([...new Set(ids)].sort(), ['of-node', 'of-web'], node)
  }
  t.match(host.agent.log(), /of-web-denied.*service:write/)
})
