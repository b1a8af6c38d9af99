// Requests, files and commands written for Consul 1.17 to 1.22 and for Nomad's workload identities.
import { generateKeyPairSync, sign } from 'node:crypto'
import { Resolver } from 'node:dns/promises'
import { readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { call, ClusterProcess, until } from '../../support/processes.ts'

const dnsToken = '11111111-1111-4111-8111-111111111111'
const logs = t.testdir()
const encrypt = Buffer.alloc(32, 1).toString('base64')
const cluster = await ClusterProcess.startInsecure('dc1', {
  server: true,
  encrypt,
  acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: 'root', dns: dnsToken } },
  log_file: `${logs}/`,
  log_rotate_duration: '0s',
})
t.teardown(() => cluster.stop())
const api = (path: string, body?: object, token = 'root', method = body ? 'PUT' : 'GET') =>
  call(cluster.ports.http, `/v1/${path}`, { method, body, headers: { 'x-consul-token': token } })
async function cli(line: string, ...more: string[]): Promise<string> {
  const { stdout, stderr } = await cluster.cli(...line.split(' '), ...more, '-token=root')
  return stdout + stderr
}
await api('agent/service/register', { Name: 'web', Port: 9, Connect: { SidecarService: {} } })

t.test('agent files', async t => {
  const validate = (text: string) => {
    writeFileSync(join(cluster.directory, 'one.hcl'), `data_dir = "d"\n${text}`)
    return cluster.cli('validate', join(cluster.directory, 'one.hcl'))
  }
  const accepted =
    'bind_addr = "[::]" advertise_addr = "[fd00::1]" client_addr = "127.0.0.1 [::1]" tls { defaults { verify_server_hostname = true } }'
  t.match(await validate(accepted), { code: 0 })
  t.match((await validate('service { name = "a", ports = [{ name = "http", port = 80 }] }')).stderr, 'does not support multi-port services')
  t.equal(readdirSync(logs).length, 1, 'a rotation period of 0 is the default')
})

t.test('a missing feature is refused by its name, unless its members are empty', async t => {
  const route = (rule: object) => ({ Kind: 'http-route', Name: 'r', Rules: [rule] })
  const refused = {
    'rate limits for its API': { Kind: 'rate-limit', Name: 'global' },
    'the extension builtin/ext-proc': { Kind: 'service-defaults', Name: 'a', EnvoyExtensions: [{ Name: 'builtin/ext-proc' }] },
    'ejection thresholds': { Kind: 'ingress-gateway', Name: 'i', Defaults: { PassiveHealthCheck: { Consecutive5xx: 1 } } },
    'gateway-wide TLS': { Kind: 'api-gateway', Name: 'g', TLS: { TLSMinVersion: 'TLSv1_3' } },
    'external authorization': route({ Filters: { ExtAuthz: { Enabled: true } } }),
    'inverted header matches': route({ Matches: [{ Headers: [{ Match: 'present', Name: 'a', Invert: true }] }] }),
  }
  for (const [name, entry] of Object.entries(refused)) t.match((await api('config', entry)).text, `does not support ${name}`)
  const limited = { Kind: 'service-defaults', Name: 'a', rate_limits: { instance_level: { requests_per_second: 1 } } }
  t.equal((await api('config', limited)).text, 'true')
  t.match((await api('agent/service/register', { Name: 'a', Ports: [{ Port: 1 }] })).text, 'does not support multi-port')
  t.equal((await api('config', route({ Filters: { ExtAuthz: null, ExtProc: [] } }))).status, 200)
  t.match((await api('config', { Kind: 'service-defaults', Name: 'a', TLS: {} })).text, 'invalid config key')
  const HTTP = { Incoming: { RequestNormalization: { HeadersWithUnderscoresAction: 'reject' } } }
  t.match((await api('config', { Kind: 'mesh', HTTP })).text, 'use one of ALLOW')
})

t.test('DNS has its own token, on servers and client agents', async t => {
  t.match(await cli(`acl token create -templated-policy builtin/dns -secret ${dnsToken}`), /Templated Policies:\s+builtin\/dns/)
  const joining = { server: false, encrypt, retry_join: [`127.0.0.1:${cluster.ports.server}`], acl: { tokens: { agent: 'root' } } }
  const client = await ClusterProcess.startInsecure('dc1', { ...joining, node_name: 'host', bind_addr: '127.0.0.2' })
  t.teardown(() => client.stop())
  const lookUp = ({ ports }: ClusterProcess) => {
    const resolver = new Resolver()
    resolver.setServers([`127.0.0.1:${ports.dns}`])
    return resolver.resolve4('web.service.consul')
  }
  await t.rejects(lookUp(client))
  await client.cli('acl', 'set-agent-token', '-token=root', 'dns', dnsToken)
  for (const each of [cluster, client]) {
    t.same(await until('the name resolves', () => lookUp(each)), ['127.0.0.1'])
    t.same((await each.api('GET', '/v1/catalog/services')).json, {}, 'HTTP does not get it')
  }
})

t.test('templated policies grant their rules, in their datacenters', async t => {
  const of = (Name: string, Datacenters?: string[]) => ({ TemplateName: 'builtin/service', TemplateVariables: { Name }, Datacenters })
  await cli('acl role create -name b -templated-policy builtin/api-gateway -var name:b')
  const token = (await api('acl/token', { TemplatedPolicies: [of('a'), of('c', ['dc2'])], Roles: [{ Name: 'b' }] })).json as any
  const statuses = () =>
    Promise.all(['a', 'b', 'c'].map(async Name => (await api('agent/service/register', { Name }, token.SecretID)).status))
  t.same(await statuses(), [200, 200, 403])
  await api(`acl/token/${token.AccessorID}`, {})
  t.same(await statuses(), [403, 403, 403])
  for (const name of ['', 'a" {} acl = "write'])
    t.match((await api('acl/token', { TemplatedPolicies: [of(name)] })).text, 'needs the variable')
  t.match(await cli('acl templated-policy preview -name builtin/node -var name:n'), 'node "n" { policy = "write" }')
  t.match(await cli('acl templated-policy read -name builtin/nope'), 'use one of builtin/api-gateway')
})

t.test('binding rules test for a claim, and bind policies and templates', async t => {
  const { publicKey, privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
  const Config = { JWTValidationPubKeys: [publicKey.export({ type: 'spki', format: 'pem' })], ClaimMappings: { svc: 'svc' } }
  await api('acl/auth-method', { Name: 'jobs', Type: 'jwt', Config })
  await api('acl/policy', { Name: 'tasks' })
  const flags = '-bind-type templated-policy -bind-name builtin/service -bind-vars name=${value.svc} -selector'
  await cli(`acl binding-rule create -method jobs ${flags}`, '"svc" in value')
  const bind = (Selector: string) => api('acl/binding-rule', { AuthMethod: 'jobs', Selector, BindType: 'policy', BindName: 'tasks' })
  await bind('"svc" not in value')
  t.match((await bind('"scv" not in value')).text, '"value.scv" is not valid', 'a misspelt claim would match every login')
  const login = async (svc?: string) => {
    const parts = [{ alg: 'RS256' }, { svc, exp: Math.round(Date.now() / 1000) + 600, iat: Math.round(Date.now() / 1000) }]
    const signed = parts.map(each => Buffer.from(JSON.stringify(each)).toString('base64url')).join('.')
    const BearerToken = `${signed}.${sign('sha256', Buffer.from(signed), privateKey).toString('base64url')}`
    const { status, json } = await api('acl/login', { AuthMethod: 'jobs', BearerToken }, '', 'POST')
    return [status, (json as any)?.TemplatedPolicies?.[0].TemplateVariables.Name, (json as any)?.Policies?.[0].Name].join()
  }
  t.same(await login('web'), '200,web,', 'a login with the claim gets the templated policy')
  t.same(await login(), '200,,tasks', 'a login without it gets the plain policy')
  t.same(await login(''), '403,,', 'a login with an empty claim is denied')
})

t.test('tokens and the CA configuration read back as written', async t => {
  const ExpirationTime = new Date(Date.now() + 4 * 3_600_000).toISOString().replace(/\..*/, '+02:00')
  const token = { ExpirationTime, ServiceIdentities: [{ ServiceName: 'a', Datacenters: ['dc2', 'dc1'] }] }
  t.has((await api('acl/token', token)).json, token)
  const Config = { LeafCertTTL: '48h' }
  await api('connect/ca/configuration', { Provider: 'consul', Config })
  t.same(((await api('connect/ca/configuration')).json as any).Config, Config)
})

t.test('exported services are listed with the wildcard expanded', async t => {
  const Services = Object.entries({ '*': 'west', web: 'east', absent: 'east' }).map(([Name, Peer]) => ({ Name, Consumers: [{ Peer }] }))
  await api('config', { Kind: 'exported-services', Name: 'default', Services })
  const listed = await cli('services exported-services')
  t.match(listed, /^a +west[^]+^absent +east[^]+^web +east, west/m)
  t.notMatch(listed, /sidecar|consul/)
  t.equal((await api('exported-services', undefined, dnsToken)).status, 403)
})

t.test('a bootstrap reaches the agent through a unix socket', async t => {
  t.match(
    await cli('connect envoy -bootstrap -sidecar-for web -grpc-addr unix://alloc/tmp/grpc.sock'),
    /"pipe": {\s+"path": "alloc\/tmp\/grpc.sock"/,
  )
})
