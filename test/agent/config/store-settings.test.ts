/** Which configurations make a server that shares its store in etcd, and what is refused because data or a key would be missing. */
import { join, resolve } from 'node:path'
import t from 'tap'
import { judgeConfig, loadConfig } from '../../../src/agent/config/load.ts'

const encrypt = Buffer.alloc(32, 7).toString('base64')
const etcd = { endpoints: ['https://10.0.0.1:2379'] }
const consulServer = `
  server           = true
  bootstrap_expect = 3
  retry_join       = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
  bind_addr        = "10.0.0.1"
  datacenter       = "west"
  data_dir         = "/nowhere"
  encrypt          = "${encrypt}"`

t.test('the file of a Consul server and a block for etcd make a server that shares its store', t => {
  const block = 'store { etcd { endpoints = ["https://10.0.0.1:2379"] ca_file = "ca.pem" cert_file = "/a.pem" key_file = "/a.key" } }'
  const dir = t.testdir({ 'server.hcl': consulServer, 'store.hcl': block, 'user.hcl': 'store { etcd { username = "isthmus" } }' })
  const {
    join: client,
    etcd: settings,
    encryptKey,
    warnings,
  } = loadConfig({
    files: [dir],
    env: { ISTHMUS_AGENT_STORE_ETCD_PASSWORD: '0123', ISTHMUS_AGENT_STORE_ETCD_ENDPOINTS: 'https://10.0.0.2:2379,https://10.0.0.1:2379' },
  })
  t.same(settings, {
    endpoints: ['https://10.0.0.1:2379', 'https://10.0.0.2:2379'],
    caFile: resolve('ca.pem'),
    certFile: '/a.pem',
    keyFile: '/a.key',
    username: 'isthmus',
    password: '0123',
    prefix: 'isthmus/west',
  })
  t.same(client, undefined, 'the agent is not a client')
  t.same(encryptKey?.toString('base64'), encrypt, 'it has the key of encrypt')
  t.same(warnings, [], 'there are no warnings')
  t.same(judgeConfig({ files: [dir] }).warnings, [], 'as validate sees it')
  t.end()
})

t.test('an agent with a store for several servers is one, unless it is told to be a client', t => {
  const retry_join = ['10.0.0.1']
  t.equal(loadConfig({ dev: true, flags: { encrypt, retry_join, store: { etcd } } }).join, undefined)
  const { join: client, etcd: settings, warnings } = loadConfig({ dev: true, flags: { server: false, retry_join, store: { etcd } } })
  t.match(client, { addresses: [{ host: '10.0.0.1' }] })
  t.same(settings, undefined, 'a client has no etcd settings')
  t.same(warnings, ['the flags: store has no meaning here: the servers have the store'], 'a warning says that store is ignored')
  t.end()
})

t.test('refusals name the key and the next step, and no secret', t => {
  const cases: [Record<string, unknown>, RegExp][] = [
    [{ endpoints: [] }, /^store\.etcd names no etcd; set endpoints/],
    [{ endpoints: ['10.0.0.1:2379'] }, /store\.etcd\.endpoints\[0\]: must be a URL such as https:/],
    [{ endpoints: ['https://root:hidden@10.0.0.1:2379'] }, /must be a URL .*, without credentials; set those in username and password/],
    [{ ...etcd, cert_file: 'a.pem' }, /^store\.etcd has a cert_file and no key_file; set both/],
    [{ ...etcd, key_file: 'a.key' }, /^store\.etcd has a key_file and no cert_file; set both/],
    [{ ...etcd, password: 'hidden' }, /^store\.etcd has a password and no username; set both/],
    [{ ...etcd, user: 'a' }, /invalid config key store\.etcd\.user/],
  ]
  for (const [block, message] of cases) {
    try {
      loadConfig({ dev: true, flags: { encrypt, store: { etcd: block } } })
      t.fail(JSON.stringify(block))
    } catch (error) {
      t.match((error as Error).message, message)
      t.notMatch((error as Error).message, 'hidden')
    }
  }
  const { warnings } = loadConfig({
    dev: true,
    flags: { encrypt, store: { etcd: { endpoints: ['http://10.0.0.1:2379', 'http://[::1]:1'] } } },
  })
  t.match(warnings, [/^store\.etcd\.endpoints: http:\/\/10\.0\.0\.1:2379 has no TLS/])
  t.end()
})

t.test('without encrypt, only a server that has the cluster key may start', t => {
  const dir = t.testdir({
    new: {},
    known: { 'cluster-key': '', 'server-id': '' },
    'a.hcl': 'store { etcd { endpoints = ["http://127.0.0.1:1"] } }',
  })
  const files = [join(dir, 'a.hcl')]
  const start = (data: string) => loadConfig({ files, flags: { data_dir: join(dir, data), bind_addr: '127.0.0.1' } })
  t.throws(() => start('new'), { code: 'invalid', message: /^store\.etcd needs encrypt: .*"isthmus keygen" makes one/ })
  t.match(start('known'), { encryptKey: undefined, warnings: { length: 0 } })
  t.match(judgeConfig({ files }).warnings, [/^store\.etcd needs encrypt/])
  t.end()
})

t.test('a server whose cluster would no longer be seen does not start, and the way to move it is named', t => {
  const dir = t.testdir({ embedded: { store: '' }, shared: { 'server-id': '' }, back: { store: '', 'server-id': '' } })
  const start = (data: string, flags = {}) =>
    loadConfig({ flags: { data_dir: join(dir, data), bind_addr: '127.0.0.1', encrypt, ...flags } })
  t.throws(() => start('embedded', { store: { etcd } }), {
    message: /embedded holds a cluster, .*without store\.etcd and with --save-snapshot FILE.*--restore-snapshot FILE/,
  })
  t.throws(() => start('shared'), { message: /shared is that of a server whose cluster is stored in etcd, and store\.etcd is not set/ })
  t.throws(() => start('shared', { server: false, retry_join: ['10.0.0.1'] }), /shared holds a cluster, and this agent is to be a client/)
  t.equal(start('shared', { store: { etcd } }).join, undefined)
  t.equal(start('back').etcd, undefined)
  t.end()
})
