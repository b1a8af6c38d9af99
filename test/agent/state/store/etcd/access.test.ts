/** Access to etcd: certificates, users, and errors that say what is wrong and what to do. */
import { generateKeyPairSync } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { request as requestHttp, type IncomingMessage } from 'node:http'
import { request as requestHttps } from 'node:https'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import type { SecureContextOptions } from 'node:tls'
import t from 'tap'
import { openEtcdStore, type EtcdStoreOptions } from '../../../../../src/agent/state/store/etcd/etcd-store.ts'
import { messageOf } from '../../../../../src/lib/errors.ts'
import { silentLogger } from '../../../../../src/lib/log.ts'
import { leaderAmong, quickElection, skipWithoutEtcd, startEtcd } from '../../../../support/etcd.ts'
import { freePorts } from '../../../../support/free-ports.ts'
import { Mint } from '../../../../support/mint.ts'
import { eventually } from '../../../../support/until.ts'

const skip = skipWithoutEtcd
const logger = silentLogger()
/** How errors begin. */
const store = 'the store in etcd (prefix isthmus/)'

/** Opens a store, writes to it and returns the error, if any. */
async function errorOf(options: Omit<EtcdStoreOptions, 'logger' | 'prefix'> & { prefix?: string }): Promise<string> {
  try {
    const opened = await openEtcdStore({ prefix: 'isthmus', logger, startMs: 500, ...options })
    await opened.txn({ ops: [{ op: 'put', key: 'k', value: Buffer.from('x') }] })
    await opened.close()
    return ''
  } catch (error) {
    return messageOf(error)
  }
}

void t.test('with TLS, etcd and the store prove to each other who they are', { skip }, async t => {
  const mint = new Mint()
  const [root, other] = [await mint.root('etcd'), await mint.root('other')]
  const server = await mint.leaf(root, { san: 'IP:127.0.0.1' })
  const client = await mint.leaf(root, { san: 'DNS:isthmus' })
  const etcd = await startEtcd({ tls: { ca: root.certPath, cert: server.certPath, key: server.keyPath } })
  t.teardown(() => etcd.close())
  const { endpoints } = etcd
  const own = { cert: client.certPem, key: client.keyPem }
  t.equal(await errorOf({ endpoints, ca: root.certPem, ...own }), '')
  t.equal(
    await errorOf({ endpoints, ca: other.certPem, ...own }),
    `${store}: ${endpoints[0]}: unable to get local issuer certificate; set the authority that signed etcd's certificates (store.etcd.ca_file)`,
  )
  t.match(
    await errorOf({ endpoints, ca: root.certPem }),
    /alert (?:bad certificate|certificate required); etcd requires a client certificate: set one that its authority signed, with its key \(store\.etcd\.cert_file, key_file\)$/,
  )
  const plain = endpoints[0]!.replace('https:', 'http:')
  t.equal(
    await errorOf({ endpoints: [plain] }),
    `${store}: ${plain}: Failed to connect; check whether the endpoint must begin with https:// or http://`,
  )
})

const user = { username: 'isthmus', password: 'secret-1' }

/** What a client shows and trusts. */
type Tls = Pick<SecureContextOptions, 'ca' | 'cert' | 'key'>

async function ask(
  endpoint: string,
  path: string,
  body: object,
  { token, ...tls }: Tls & { token?: string | undefined } = {},
): Promise<{ token?: string }> {
  const request = endpoint.startsWith('https:') ? requestHttps : requestHttp
  const headers = token ? { authorization: token } : {}
  const answer = await new Promise<IncomingMessage>((resolve, reject) => {
    request(`${endpoint}/v3/auth/${path}`, { method: 'POST', headers, ...tls }, resolve)
      .on('error', reject)
      .end(JSON.stringify(body))
  })
  const said = await text(answer)
  if (answer.statusCode !== 200) throw new Error(`${path}: ${said}`)
  return JSON.parse(said) as { token?: string }
}

/** Has etcd ask for users: `root`, and `isthmus`, which may read and write the prefix of that name. */
async function introduceUsers(endpoint: string, tls: Tls = {}): Promise<void> {
  const base64 = (text: string) => Buffer.from(text).toString('base64')
  await ask(endpoint, 'role/add', { name: 'isthmus' }, tls)
  const perm = { permType: 'READWRITE', key: base64('isthmus/'), range_end: base64('isthmus0') }
  await ask(endpoint, 'role/grant', { name: 'isthmus', perm }, tls)
  for (const [name, role] of [
    ['root', 'root'],
    ['isthmus', 'isthmus'],
  ]) {
    await ask(endpoint, 'user/add', { name, password: 'secret-1' }, tls)
    if (role === 'root') await ask(endpoint, 'role/add', { name: role }, tls)
    await ask(endpoint, 'user/grant', { user: name, role }, tls)
  }
  await ask(endpoint, 'enable', {}, tls)
}

void t.test('with users, the store needs one that may write its prefix', { skip }, async t => {
  const etcd = await startEtcd()
  t.teardown(() => etcd.close())
  const { endpoints } = etcd
  const early = await openEtcdStore({ endpoints, ...user, prefix: 'isthmus', logger })
  const write = (key: string) => early.txn({ ops: [{ op: 'put', key, value: Buffer.from('x') }] })
  await write('without users')
  await introduceUsers(endpoints[0]!)
  await write('with users')
  t.ok(await early.get('with users'), 'a user that was set before goes on when etcd begins to ask for it')
  await early.close()
  t.equal(await errorOf({ endpoints, ...user }), '')
  const open = await openEtcdStore({ endpoints, ...user, prefix: 'isthmus', logger })
  await etcd.members[0]!.stop()
  await etcd.members[0]!.start()
  await open.txn({ ops: [{ op: 'put', key: 'after', value: Buffer.from('x') }] })
  t.ok(await open.get('after'), 'it logs in again after a restart of etcd')
  await open.close()
  t.equal(
    await errorOf({ endpoints, ...user, password: 'secret-2' }),
    `${store}: authentication failed, invalid user ID or password; check the user name and the password (store.etcd.username, password)`,
  )
  t.equal(
    await errorOf({ endpoints }),
    `${store}: user name is empty; etcd requires a user: set a user name and a password (store.etcd.username, password)`,
  )
  t.equal(
    await errorOf({ endpoints, ...user, prefix: 'foreign' }),
    'the store in etcd (prefix foreign/): permission denied; give the user a role with read and write permission for the prefix',
  )
})

void t.test('renewed certificates are used without a restart, also those of another authority', { skip }, async t => {
  const mint = new Mint()
  const dir = t.testdir({})
  const [caFile, certFile, keyFile] = ['ca', 'cert', 'key'].map(name => join(dir, name)) as [string, string, string]
  /** One certificate for both sides. */
  const renew = async () => {
    const root = await mint.root('etcd')
    const { certPem, keyPem } = await mint.leaf(root, { san: 'IP:127.0.0.1' })
    for (const [path, text] of [
      [caFile, root.certPem],
      [certFile, certPem],
      [keyFile, keyPem],
    ] as const)
      writeFileSync(path, text)
  }
  await renew()
  const etcd = await startEtcd({ tls: { ca: caFile, cert: certFile, key: keyFile } })
  t.teardown(() => etcd.close())
  const read = (path: string) => readFileSync(path, 'utf8')
  const tls = () => ({ ca: read(caFile), cert: read(certFile), key: read(keyFile) })
  const store = await openEtcdStore({ endpoints: etcd.endpoints, tls, prefix: 'isthmus', logger })
  t.teardown(() => store.close())
  await renew()
  await etcd.members[0]!.stop()
  await etcd.members[0]!.start()
  t.ok((await store.txn({ ops: [{ op: 'put', key: 'k', value: Buffer.from('x') }] })).ok)
})

void t.test('a server with a named certificate goes on when etcd begins to ask for users', { skip }, async t => {
  const mint = new Mint()
  const root = await mint.root('etcd')
  const [server, client] = [await mint.leaf(root, { san: 'IP:127.0.0.1' }), await mint.leaf(root, { san: 'DNS:one', bare: true })]
  const etcd = await startEtcd({ tls: { ca: root.certPath, cert: server.certPath, key: server.keyPath } })
  t.teardown(() => etcd.close())
  const { endpoints } = etcd
  const tls = { ca: root.certPem, cert: client.certPem, key: client.keyPem }
  const store = await openEtcdStore({ endpoints, ...user, ...tls, prefix: 'isthmus', logger })
  t.teardown(() => store.close())
  await introduceUsers(endpoints[0]!, tls)
  t.ok((await store.txn({ ops: [{ op: 'put', key: 'k', value: Buffer.from('x') }] })).ok)
  await store.catchUp()
})

void t.test('the store logs in again when etcd takes its token no longer', { skip }, async t => {
  const { privateKey, publicKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
  const keys = t.testdir({
    'private.pem': privateKey.export({ type: 'pkcs1', format: 'pem' }),
    'public.pem': publicKey.export({ type: 'spki', format: 'pem' }),
  })
  const tokens = `jwt,pub-key=${keys}/public.pem,priv-key=${keys}/private.pem,sign-method=RS256,ttl=10m`
  const etcd = await startEtcd({ flags: { 'auth-token': tokens } })
  t.teardown(() => etcd.close())
  const endpoint = etcd.endpoints[0]!
  await introduceUsers(endpoint)
  const store = await openEtcdStore({ endpoints: [endpoint], ...user, prefix: 'isthmus', logger })
  t.teardown(() => store.close())
  const { token } = await ask(endpoint, 'authenticate', { name: 'root', password: user.password })
  await ask(endpoint, 'user/add', { name: 'other', password: 'secret-2' }, { token })
  t.ok((await store.txn({ ops: [{ op: 'put', key: 'k', value: Buffer.from('x') }] })).ok, 'a user was added since')
})

void t.test(
  'a member of etcd that was restarted, and has forgotten the token, is healthy, unless it has begun a cluster of its own',
  { skip },
  async t => {
    const etcd = await startEtcd({ members: 3 })
    t.teardown(() => etcd.close())
    await introduceUsers(etcd.endpoints[0]!)
    const store = await openEtcdStore({ endpoints: etcd.endpoints, ...user, prefix: 'isthmus', logger })
    t.teardown(() => store.close())
    const health = async () => (await store.members!())!.map(({ isHealthy }) => isHealthy)
    t.same(await health(), [true, true, true])
    await etcd.members[2]!.stop()
    await leaderAmong(etcd.members.slice(0, 2))
    t.equal((await health()).filter(Boolean).length, 2)
    await etcd.members[2]!.start()
    await eventually(async () => !(await health()).includes(false))

    const lost = etcd.members[2]!
    await lost.stop()
    await lost.start({ 'data-dir': `${lost.directory}.new`, 'initial-cluster': `m2=${lost.peerUrl}`, ...quickElection })
    const others = async () => (await store.members!()!.catch(() => [])).filter(({ isHealthy }) => !isHealthy)
    await eventually(async () => (await others()).some(({ stray }) => stray))
    t.same(await others(), [{ name: 'm2', address: new URL(lost.endpoint).host, isHealthy: false, stray: 'member' }])
  },
)

void t.test('what is wrong with the configuration or with etcd is said', { skip }, async t => {
  const [port] = await freePorts(1)
  const endpoint = `http://127.0.0.1:${port}`
  t.equal(
    await errorOf({ endpoints: [endpoint] }),
    `${store}: ${endpoint}: connect ECONNREFUSED 127.0.0.1:${port}; check that etcd runs, and listens at this address`,
  )
  t.equal(
    await errorOf({ endpoints: ['127.0.0.1:2379'] }),
    'the endpoint of etcd "127.0.0.1:2379" is not a URL; write it as https://HOST:2379',
  )
  t.equal(await errorOf({ endpoints: [] }), 'no endpoint of etcd is given; name at least one')
  t.equal(
    await errorOf({ endpoints: ['http://user:secret@127.0.0.1:2379'] }),
    'an endpoint of etcd contains a user; give its name and password as separate settings',
  )
  const etcd = await startEtcd({ flags: { 'quota-backend-bytes': String(4 * 1024 * 1024) } })
  t.teardown(() => etcd.close())
  const full = await openEtcdStore({ endpoints: etcd.endpoints, prefix: 'isthmus', logger })
  t.teardown(() => full.close())
  const fill = async () => {
    for (let i = 0; i < 100; i += 1) await full.txn({ ops: [{ op: 'put', key: `k${i}`, value: Buffer.alloc(500_000) }] })
  }
  await t.rejects(fill(), {
    code: 'unavailable',
    message: `${store}: mvcc: database space exceeded; etcd is full: compact and defragment it, or raise its quota (--quota-backend-bytes), then run "etcdctl alarm disarm"`,
  })
  const problem = 'its quota is exhausted (--quota-backend-bytes)'
  t.match(await full.members?.(), [{ isHealthy: false, problem }], 'the member is named')
  t.same(await full.txn({ ops: [{ op: 'delete', key: 'none' }] }), { ok: true, revision: full.revision }, 'it still answers')
})
