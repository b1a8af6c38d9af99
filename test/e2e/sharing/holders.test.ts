// Revocations reach, or else name, the holders that the catalog does not show. A server, a client agent and the proxies run in this process.
import { generateKeyPairSync, randomBytes, sign, X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { get } from 'node:https'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { startAgent, startSidecar } from '../../../src/index.ts'
import { silentLogger } from '../../../src/lib/log.ts'
import { clientOnlyId } from '../../../src/mesh/catalog/client-only.ts'
import { ProxyCache } from '../../../src/proxy/control/cache.ts'
import { startGateway } from '../../../src/proxy/mesh-gateway.ts'
import { startTerminatingGateway } from '../../../src/proxy/terminating-gateway.ts'
import { signedText } from '../../../src/wire/proxies/access-rules.ts'
import { isthmus } from '../../cli/harness.ts'
import { freePorts } from '../../support/free-ports.ts'
import { issue, type Issued } from '../../support/partner-pki.ts'
import { startApp } from '../../support/scenes/one-cluster.ts'
import { call, until } from '../../support/processes.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

const root = '11111111-2222-3333-4444-555555555555'
const dir = temporaryDirectory('holders')
const logger = silentLogger()
const ports = await freePorts(40)
const app = await startApp()
t.teardown(() => app.close().closeAllConnections())

async function agent(name: string, more: object, server?: number) {
  const http = ports.pop()!
  const own = { node_name: name, bind_addr: '127.0.0.1', data_dir: join(dir, name) }
  const flags = { ...own, ports: { http, dns: -1, grpc: -1, grpc_tls: -1, ...(server && { server }) }, ...more }
  const running = await startAgent({ env: {}, flags }, { logger })
  t.teardown(() => running.close())
  return { http, url: `http://127.0.0.1:${http}`, close: () => running.close() }
}

const [encrypt, nodePort] = [randomBytes(32).toString('base64'), ports.pop()]
const server = await agent(
  'server',
  { encrypt, acl: { enabled: true, default_policy: 'deny', tokens: { initial_management: root } } },
  nodePort,
)
type At = typeof server
const cli = (words: string) => isthmus(words.split(' '), { env: { ISTHMUS_HTTP_ADDR: server.url, ISTHMUS_HTTP_TOKEN: root } })
const tokenOf = async (name: string) => JSON.parse((await cli(`acl token create --service-identity ${name} --format json`)).stdout)
const host = async (name: string) => agent(name, { server: false, join_token: /^eyJ.*/m.exec((await cli('join-token create')).stdout)![0] })
const put = (at: At, path: string, body: unknown, token = root) => call(at.http, `/v1/${path}?token=${token}`, { method: 'PUT', body })

/** Registers a service with a new token. `status` calls its upstream. */
async function register(at: At, Name: string, DestinationName = 'none') {
  const { AccessorID: accessor, SecretID: token } = await tokenOf(Name)
  const [Port, LocalBindPort] = [ports.pop(), ports.pop()!]
  const Connect = { SidecarService: { Port, Proxy: { Upstreams: [{ DestinationName, LocalBindPort }] } } }
  const definition = { Name, Port: (app.address() as AddressInfo).port, Connect }
  await until('it is registered', async () => (await put(at, 'agent/service/register', definition, token)).status === 200)
  await until('it is in the catalog', async () => (await cli('catalog services')).stdout.includes(`${Name}-sidecar-proxy`))
  const start = (cacheDir = '') => sidecar(at, `${Name}-sidecar-proxy`, token, cacheDir)
  return { accessor, token, start, status: async () => (await call(LocalBindPort, '/')).status }
}

async function sidecar({ url }: At, proxyId: string, token: string, cacheDir = '') {
  const running = await startSidecar({ proxyId, agent: { url, token }, cacheDir, logger })
  t.teardown(() => running.close())
  await running.serving()
  return running
}

async function isAuthorized(Target: string, leaf: { ServiceURI: string; SerialNumber: string }, partition = 'default'): Promise<boolean> {
  const body = { Target, ClientCertURI: leaf.ServiceURI, ClientCertSerial: leaf.SerialNumber }
  const { text } = await call(server.http, `/v1/agent/connect/authorize?partition=${partition}&token=${root}`, { method: 'POST', body })
  return JSON.parse(text).Authorized
}

/** Asks for access rules without a token, and returns the status. */
async function rulesStatus(certPem: string, key: string, atMs = Date.now()): Promise<number> {
  const proofs = [{ certPem, signature: sign('sha256', signedText(atMs), key).toString('base64') }]
  return (await put(server, 'internal/isthmus/access-rules', { atMs, proofs, digest: '' }, '')).status
}

await put(server, 'config', { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })

t.test('evict deletes the token of a service whose sidecar does not run', async t => {
  const { accessor } = await register(await host('idle'), 'nightly')
  t.match(await cli('evict idle'), { code: 0, stdout: `- token ${accessor}` })
})

t.test('unimport fails for a job that is cut off, but not for one that has exited', async t => {
  const [jobs, { SecretID }] = [await host('jobs'), await tokenOf('job')]
  const unimport = async () => {
    await cli('import api@west --for job')
    return cli('unimport api@west --for job')
  }
  for (const at of [server, jobs]) await (await sidecar(at, clientOnlyId('job'), SecretID)).close()
  t.match(await unimport(), { code: 0 }, 'the jobs have exited')
  const job = await sidecar(jobs, clientOnlyId('job'), SecretID)
  t.match(await unimport(), { code: 0, stderr: 'Confirmed by 1' }, 'the job is connected')
  await jobs.close()
  await until('the agent is lost', async () => /jobs .* (failed|left)/.test((await cli('members')).stdout))
  const failed = await unimport()
  t.match(failed, { code: 1, stderr: 'the sidecar of job on jobs runs without a registration' }, 'its agent is gone')
  await job.close()
  await cli(/and then: isthmus (.*)/.exec(failed.stderr)![1]!)
  t.match(await unimport(), { code: 0 }, 'the advised command dismisses it')
})

t.test('a denial names a deregistered proxy that can restart from its cache', async t => {
  await (await (await register(server, 'old')).start(join(dir, 'old'))).close()
  await cli('services deregister --id old')
  const denied = await cli('intention create --deny a old')
  t.match(denied, { code: 0, stderr: 'the sidecar of old on server was stopped' }, 'it is named')
  await cli(/and then: isthmus (.*)/.exec(denied.stderr)![1]!)
  t.notMatch((await cli('intention create --deny b old')).stderr, 'was stopped', 'the advised command dismisses it')
})

t.test('evict revokes the certificates of a token, and no others of its service', async t => {
  const [db, web, other] = [await register(server, 'db'), await register(server, 'web', 'db'), await tokenOf('web')]
  await cli('intention create web db')
  await db.start()
  const stray = await web.start(join(dir, 'web'))
  await until('web calls db', async () => (await web.status()) === 200)
  const leafOf = async (token: string) => JSON.parse((await call(server.http, `/v1/agent/connect/ca/leaf/web?token=${token}`)).text)
  const [ofStray, ofOther] = [await leafOf(web.token), await leafOf(other.SecretID)]
  await cli(`snapshot save ${join(dir, 'backup.tgz')}`)
  t.notMatch((await cli(`evict ${web.accessor}`)).stderr, 'may have a certificate', 'no certificate is reported as valid')
  t.not(await web.status(), 200, 'its open connection is closed')
  t.not(await web.status(), 200, 'a new connection is refused')
  t.equal(await isAuthorized('db', ofStray), false, 'its leaf from the API is revoked')
  t.equal(await isAuthorized('db', ofOther), true, 'the leaf of another token is not')
  await stray.close()
  await cli(`snapshot restore ${join(dir, 'backup.tgz')}`)
  t.equal(await isAuthorized('db', ofStray), false, 'a restore keeps the revocation')
  await sidecar(server, 'web-sidecar-proxy', other.SecretID, join(dir, 'web'))
  await until('a proxy with a valid token replaces its revoked certificate', async () => (await web.status()) === 200)
})

t.test('the certificates of a deleted partition do not work in a new one of that name', async t => {
  const create = async () => {
    await until('the partition is created', async () => (await cli('partition create --name shop')).code === 0)
    await cli('intention create --partition shop cart till')
    return JSON.parse((await call(server.http, `/v1/agent/connect/ca/leaf/cart?partition=shop&token=${root}`)).text)
  }
  const former = await create()
  await cli('partition delete --force shop')
  t.equal(await isAuthorized('till', await create(), 'shop'), true, 'a new certificate works')
  t.equal(await isAuthorized('till', former, 'shop'), false, 'the former one is revoked')
})

for (const place of ['server', 'client'])
  t.test(`a sidecar at a ${place} agent follows its intentions after its token is deleted`, async t => {
    const [to, from] = [`${place}-api`, `${place}-web`]
    const [api, web] = [await register(place === 'server' ? server : await host(place), to), await register(server, from, to)]
    await cli(`intention create ${from} ${to}`)
    await Promise.all([api.start(), web.start()])
    await until('the call is allowed', async () => (await web.status()) === 200)
    await cli(`acl token delete --accessor-id ${api.accessor}`)
    await cli(`intention create --deny --replace ${from} ${to}`)
    await until('the call is denied', async () => (await web.status()) === 403)
    await cli(`intention create --replace ${from} ${to}`)
    await until('the call is allowed again', async () => (await web.status()) === 200)
    t.pass('both changes are applied')
  })

t.test('access rules are sent only for a fresh signature with a valid certificate', async t => {
  const { AccessorID, SecretID } = await tokenOf('vault')
  const leafOf = async (token: string) => JSON.parse((await call(server.http, `/v1/agent/connect/ca/leaf/vault?token=${token}`)).text)
  const [own, other] = [await leafOf(SecretID), await leafOf(root)]
  const status = ({ certPem = own.CertPEM, key = own.PrivateKeyPEM, atMs = Date.now() } = {}) => rulesStatus(certPem, key, atMs)
  const altered = Buffer.from(new X509Certificate(own.CertPEM).raw.toString('latin1').replace('vault', 'other'), 'latin1')
  t.equal(await status(), 200, 'a valid proof')
  t.equal(await status({ key: other.PrivateKeyPEM }), 403, 'another key')
  t.equal(await status({ atMs: Date.now() - 3_600_000 }), 403, 'an old signature')
  t.equal(await status({ certPem: 'none' }), 403, 'no certificate')
  t.equal(await status({ certPem: String(new X509Certificate(altered)) }), 403, 'a certificate that the CA has not signed')
  await cli(`evict ${AccessorID}`)
  t.equal(await status(), 403, 'a revoked certificate')
})

t.test('a terminating gateway applies a denial after its token is deleted', async t => {
  const [{ AccessorID, SecretID: token }, web] = [await tokenOf('exit --service-identity legacy'), await register(server, 'shop', 'legacy')]
  await put(server, 'agent/service/register', { Name: 'legacy', Port: (app.address() as AddressInfo).port })
  await put(server, 'agent/service/register', { Kind: 'terminating-gateway', Name: 'exit', Port: ports.pop() })
  await put(server, 'config', { Kind: 'terminating-gateway', Name: 'exit', Services: [{ Name: 'legacy' }] })
  await cli('intention create shop legacy')
  const gateway = await startTerminatingGateway({ proxyId: 'exit', agent: { url: server.url, token }, cacheDir: '', logger })
  t.teardown(() => gateway.close())
  await web.start()
  await until('the call is allowed', async () => (await web.status()) === 200)
  await cli(`acl token delete --accessor-id ${AccessorID}`)
  await cli('intention create --deny --replace shop legacy')
  await t.resolves(until('the call is denied', async () => (await web.status()) === 403))
})

t.test('evict fails for a host that can join again without a join token', async t => {
  const evict = async (name: string, more: object, flags = '') => {
    await agent(name, { server: false, encrypt, retry_join: [`127.0.0.1:${nodePort}`], ...more })
    return cli(`evict ${name}${flags}`)
  }
  t.match(await evict('keyed', {}), { code: 1, stderr: 'keyed can join again with the key of "encrypt"' }, 'the shared key')
  await cli('partition create --name team')
  await cli('acl policy create --name nodes --rules partition"team"{node_prefix""{policy="write"}}')
  const { AccessorID, SecretID } = JSON.parse((await cli('acl token create --policy-name nodes --format json')).stdout)
  const evicted = await evict('teamed', { partition: 'team', acl: { tokens: { agent: SecretID } } }, ' --partition team')
  t.match(evicted, { code: 1, stderr: `teamed has the token ${AccessorID}` }, 'an ACL token, here of the default partition')
})

t.test('evict fails for a workload that can log in again', async t => {
  const { publicKey, privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
  const Config = { JWTValidationPubKeys: [publicKey.export({ type: 'spki', format: 'pem' })], BoundAudiences: ['mesh'] }
  await put(server, 'acl/auth-method', { Name: 'ci', Type: 'jwt', Config })
  await put(server, 'acl/binding-rule', { AuthMethod: 'ci', BindType: 'service', BindName: 'build' })
  const claims = { aud: 'mesh', exp: Math.floor(Date.now() / 1000) + 3600 }
  const signed = [{ alg: 'RS256' }, claims].map(each => Buffer.from(JSON.stringify(each)).toString('base64url')).join('.')
  const BearerToken = `${signed}.${sign('sha256', Buffer.from(signed), privateKey).toString('base64url')}`
  const { text } = await call(server.http, '/v1/acl/login', { method: 'POST', body: { AuthMethod: 'ci', BearerToken } })
  t.match(await cli(`evict ${JSON.parse(text).AccessorID}`), { code: 1, stderr: 'can log in again at the auth method ci' })
})

t.test("a mesh gateway applies the removal of a guest's key after its token is deleted, until it is evicted", async t => {
  const [kept, leaked, added] = [issue('kept'), issue('leaked'), issue('added')]
  const setKeys = (...keys: Issued[]) =>
    put(server, 'isthmus/guests/acme', { Callers: [{ Name: 'billing', Certificates: keys.map(each => each.cert) }] })
  const [port, cacheDir, { AccessorID, SecretID: token }] = [ports.pop()!, join(dir, 'gateway'), await tokenOf('mesh-gateway')]
  const status = async ({ cert, key }: Issued) => {
    const servername = 'orders--acme.partners.example'
    const sent = get({
      host: '127.0.0.1',
      port,
      servername,
      headers: { host: servername },
      cert,
      key,
      rejectUnauthorized: false,
      agent: false,
    })
    return (await once(sent, 'response'))[0].resume().statusCode
  }
  await (await register(server, 'orders')).start()
  await put(server, 'config', { Kind: 'mesh', Guests: { Domain: 'partners.example' } })
  await put(server, 'agent/service/register', { Kind: 'mesh-gateway', Name: 'mesh-gateway', Address: '127.0.0.1', Port: port })
  const gateway = await startGateway({ proxyId: 'mesh-gateway', agent: { url: server.url, token }, cacheDir, logger })
  t.teardown(() => gateway.close())
  await setKeys(kept, leaked)
  await cli('share orders --with billing@acme')
  await until('the guest calls', async () => (await status(leaked)) === 200)
  await cli(`acl token delete --accessor-id ${AccessorID}`)
  await setKeys(kept, added)
  await until('the removed key is refused', async () => (await status(leaked)) === 403)
  t.equal(await status(kept), 200, 'the remaining key works')
  t.equal(await status(added), 403, 'a new key is not accepted')

  const { certPem, keyPem } = new ProxyCache(cacheDir, 'mesh-gateway', logger).loadLeaf()!
  t.equal(await rulesStatus(certPem, keyPem), 200, 'the certificate of the gateway gets the rules')
  await cli(`evict ${AccessorID}`)
  t.equal(await rulesStatus(certPem, keyPem), 403, 'it gets none after the eviction')
})
