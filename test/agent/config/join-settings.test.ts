/** Which configurations make a client agent, and how it joins. */
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { checkConsulData } from '../../../src/agent/config/consul-data.ts'
import { judgeConfig, loadConfig } from '../../../src/agent/config/load.ts'

const key = Buffer.alloc(32, 7)
const encrypt = key.toString('base64')
const retry_join = ['10.0.0.2']

t.test('a configuration that is to join servers makes a client, never a new cluster', t => {
  const dir = t.testdir({ empty: {}, cluster: { store: '' }, joined: { client: {} } })
  const roleIn = (data: string, flags: Record<string, unknown>, dev = false) =>
    loadConfig({ dev, flags: { data_dir: join(dir, data), bind_addr: '127.0.0.1', ...flags } }).join === undefined ? 'server' : 'client'
  const clients = [
    { retry_join },
    { start_join: retry_join },
    { join_token: 'text' },
    { server: false, retry_join },
    { server: false, retry_join, bootstrap_expect: 1 },
    { auto_encrypt: { tls: true }, retry_join },
  ]
  for (const flags of clients) t.equal(roleIn('empty', flags), 'client', JSON.stringify(flags))
  const servers = [{}, { retry_join: [''] }, { server: true }, { bootstrap_expect: 1, retry_join }, { bootstrap: true, retry_join }]
  for (const flags of servers) t.equal(roleIn('empty', flags), 'server', JSON.stringify(flags))
  t.equal(roleIn('empty', { retry_join }, true), 'server', '--dev is a server, as in Consul')
  t.match(loadConfig({ dev: true, flags: { retry_join } }).warnings, [/^retry_join has no meaning here: --dev starts a cluster/])
  t.equal(roleIn('empty', { server: false, retry_join }, true), 'client')

  t.equal(roleIn('cluster', { retry_join }), 'server', 'a cluster goes on')
  t.equal(roleIn('joined', {}), 'client', 'needs no setting once it has joined')
  t.throws(() => roleIn('cluster', { server: false, retry_join }), /cluster holds a cluster, and this agent is to be a client/)
  t.throws(() => roleIn('cluster', { join_token: 'text' }), /cluster holds a cluster, and this agent is to be a client/)
  t.throws(() => roleIn('joined', { server: true }), /joined is that of a client, and this agent is to be a server/)
  t.throws(
    () => roleIn('empty', { server: false }),
    /^this agent is a client, and no server is named; set retry_join, or make a join token/,
  )
  t.end()
})

t.test('a client has the addresses and secrets of its file', t => {
  const text = `
    server         = false
    datacenter     = "west"
    retry_join     = ["server-1.internal", "10.0.0.2:8301", "[fd00::2]:8401", "fd00::3", "[fd00::4]", "10.0.0.5:9301"]
    retry_interval = "10s"
    retry_max      = 3
    encrypt        = "${encrypt}"
    ca_file        = "/etc/tls/ca.pem"
    ports { serf_lan = 9301 }
    acl { tokens { agent = "secret", default = "other" } }`
  const { join: settings, nodePort, leavesOn, listeners } = loadConfig({ dev: true, hcl: [text] })
  t.same(settings, {
    addresses: [
      { host: 'server-1.internal', port: 8300 },
      { host: '10.0.0.2', port: 8300 },
      { host: 'fd00::2', port: 8401 },
      { host: 'fd00::3', port: 8300 },
      { host: 'fd00::4', port: 8300 },
      { host: '10.0.0.5', port: 8300 },
    ],
    encryptKey: key,
    caFiles: ['/etc/tls/ca.pem'],
    aclToken: 'secret',
    datacenter: 'west',
    retryIntervalMs: 10_000,
    maxAttempts: 3,
  })
  t.same(nodePort, undefined, 'a client has no port for nodes')
  t.same(listeners.grpc, undefined, 'it has no gRPC listener')
  t.same(listeners.grpcTls, undefined, 'it has no gRPC TLS listener')
  t.same(leavesOn, { SIGTERM: true, SIGINT: true })
  t.end()
})

t.test('client files as they are written for Consul mean the same', t => {
  const load = (text: string) => loadConfig({ flags: { data_dir: '/nowhere' }, hcl: [text] })
  const defaults = { caFiles: [], retryIntervalMs: 30_000, maxAttempts: Infinity }
  const at = (...hosts: string[]) => ({ ...defaults, addresses: hosts.map(host => ({ host, port: 8300 })) })
  const advertise = 'advertise_addr = "10.0.0.9"'
  const taken: [kind: string, text: string, settings: object, warnings: RegExp[]][] = [
    ['the shortest, without a role', `${advertise}\nclient_addr = "0.0.0.0"\nretry_join = ["10.0.0.2"]`, at('10.0.0.2'), []],
    [
      'gossip key, TLS and former names',
      `${advertise}
      server = false,
      ports { grpc_tls = 8503 }
      encrypt = "${encrypt}"
      start_join = ["server-1:8301", "server-2:8301"]
      verify_outgoing = true
      verify_server_hostname = true
      ca_file = "/etc/consul.d/ca.pem"
      auto_encrypt = { tls = true }`,
      { ...at('server-1', 'server-2'), encryptKey: key, caFiles: ['/etc/consul.d/ca.pem'] },
      [/^start_join is a deprecated alias of retry_join/],
    ],
    [
      'ACLs as before Consul 1.4',
      `${advertise}\nserver = false\nacl_datacenter = "dc1"\nacl_token = "secret"\nretry_join = ["core.internal"]`,
      { ...at('core.internal'), aclToken: 'secret' },
      [/acl_token is a deprecated alias/, /acl_datacenter means acl\.enabled = true/],
    ],
    [
      'the stanza tls',
      `${advertise}
      retry_join = ["10.0.0.2"]
      tls {
        defaults { ca_file = "/tls/ca.pem", verify_outgoing = true }
        internal_rpc { ca_file = "/tls/servers.pem", verify_server_hostname = true }
      }`,
      { ...at('10.0.0.2'), caFiles: ['/tls/servers.pem'] },
      [],
    ],
    [
      'what a file for all hosts has',
      `${advertise}
      server = false
      retry_join = ["10.0.0.2", "10.0.0.3"]
      retry_max = 10
      rejoin_after_leave = true
      leave_on_terminate = true
      connect { enabled = true, ca_config { leaf_cert_ttl = "72h" } }
      peering { enabled = true }
      config_entries { bootstrap { kind = "proxy-defaults", name = "global" } }
      acl { enabled = true, default_policy = "deny", tokens { initial_management = "secret" } }`,
      { ...at('10.0.0.2', '10.0.0.3'), maxAttempts: 10 },
      [
        /connect\.ca_config has no meaning here: the servers decide about it/,
        /config_entries\.bootstrap has no meaning here: the servers decide/,
        /acl\.tokens\.initial_management has no meaning here: the servers decide/,
      ],
    ],
    ['a template for the servers', `${advertise}\nretry_join = ["{{ GetInterfaceIP \\"lo\\" }} 10.0.0.2"]`, at('10.0.0.2'), []],
  ]
  for (const [kind, text, settings, warnings] of taken) {
    const config = load(text)
    t.same(config.join, settings, kind)
    t.match(config.warnings, warnings, kind)
    t.equal(config.warnings.length, warnings.length, kind)
  }
  const refused: [string, RegExp][] = [
    [
      'retry_join = ["provider=aws tag_key=a secret_access_key=b"]',
      /^retry_join with provider=aws: agents do not ask others.*write a DNS name/,
    ],
    ['auto_config { enabled = true, server_addresses = ["10.0.0.2"] }', /^auto_config: agents do not join with a JWT; make a join token/],
    ['retry_join = ["http://10.0.0.2:8500"]', /^retry_join "http:\/\/10\.0\.0\.2:8500" is not an address/],
  ]
  for (const [text, message] of refused) t.throws(() => load(`${advertise}\n${text}`), message, text)
  const withToken = load(`${advertise}\njoin_token = "text"\nretry_join = ["provider=aws tag_key=a tag_value=b"]`)
  t.same([withToken.join?.addresses, withToken.join?.token], [[], 'text'], 'a join token names the servers')
  t.match(withToken.warnings, [
    /^retry_join with provider=aws: agents do not ask others for the addresses of servers; the servers are known from the join token$/,
  ])
  t.end()
})

t.test('a file may hold the join token, until the agent has joined', t => {
  const dir = t.testdir({ token: 'text\n', ca: { 'a.pem': '', 'b.pem': '' }, data: {} })
  const load = (file: string) =>
    loadConfig({
      flags: { data_dir: join(dir, 'data'), bind_addr: '127.0.0.1', join_token: `@${join(dir, file)}`, ca_path: join(dir, 'ca') },
    }).join
  t.match(load('token'), { token: 'text', caFiles: [join(dir, 'ca', 'a.pem'), join(dir, 'ca', 'b.pem')] })
  t.throws(() => load('missing'), /^cannot read the join token: .*missing/)
  mkdirSync(join(dir, 'data', 'client'))
  t.equal(load('missing')?.token, undefined)
  t.end()
})

t.test('a container joins by its environment', t => {
  const dir = t.testdir({ token: 'text' })
  const load = (env: Record<string, string>) => loadConfig({ flags: { data_dir: join(dir, 'none'), bind_addr: '127.0.0.1' }, env }).join
  t.match(load({ ISTHMUS_AGENT_JOIN_TOKEN: `@${join(dir, 'token')}` }), { token: 'text', addresses: { length: 0 } })
  const addresses = [
    { host: '10.0.0.2', port: 8300 },
    { host: 'server', port: 8300 },
  ]
  t.match(load({ ISTHMUS_AGENT_RETRY_JOIN: '10.0.0.2,server:8301', ISTHMUS_AGENT_SERVER: 'false' }), { addresses })
  t.end()
})

t.test('validate says what a client still needs', t => {
  const dir = t.testdir()
  const file = join(dir, 'client.hcl')
  const judge = (text: string) => {
    writeFileSync(file, text)
    return judgeConfig({ files: [file] }).warnings
  }
  t.same(judge('retry_join = ["10.0.0.2"]'), [])
  t.match(judge('server = false'), [/^this agent is a client, and no server is named/])
  t.match(judge('retry_join = ["10.0.0.2"]\nclient_addr = "0.0.0.0"'), [
    /^client_addr 0\.0\.0\.0 .* other hosts are refused unless the ACLs of the cluster deny/,
  ])
  t.end()
})

t.test('a client may use the data_dir of a Consul agent', t => {
  const dir = t.testdir({ serf: {} })
  t.match(checkConsulData(dir, 'client'), /holds data of Consul \(serf\), which are not read: services .* must be registered again/)
  t.end()
})

t.test('times of 0 neither hurry a client nor remove nodes', t => {
  const { join: settings, reconnectTimeoutMs } = loadConfig({
    dev: true,
    flags: { server: false, retry_join, retry_interval: '0s', reconnect_timeout: '0s' },
  })
  t.same(settings?.retryIntervalMs, 100, 'the retry interval is raised to 100 ms')
  t.same(reconnectTimeoutMs, 72 * 3_600_000, 'the reconnect timeout is 72 hours')
  t.end()
})

t.test('a server has a port for agents of other hosts', t => {
  const portOf = (ports: object) => loadConfig({ dev: true, flags: { ports } }).nodePort
  t.same(portOf({}), { host: '127.0.0.1', port: 8300, isExplicit: false })
  t.same(portOf({ server: 0 }), { host: '127.0.0.1', port: 0, isExplicit: true })
  t.equal(portOf({ server: -1 }), undefined)
  t.end()
})

t.test('a server skips only the join address that is malformed', async t => {
  const { namedServers } = loadConfig({ dev: true, flags: { server: true, retry_join: ['not an address', '127.0.0.2:9000'] } })
  t.strictSame(namedServers, [{ host: '127.0.0.2', port: 9000 }])
})
