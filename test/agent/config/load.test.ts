// The agent's configuration: sources and their weight, and every refusal names the key and the next step.
import { symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import type { AgentSettings } from '../../../src/agent/config/schema.ts'
import { checkConsulData } from '../../../src/agent/config/consul-data.ts'
import { judgeConfig, loadConfig } from '../../../src/agent/config/load.ts'
import { temporaryDirectory } from '../../support/temporary-directory.ts'

t.test('flags win over the environment, that over files, later files over earlier ones', t => {
  const directory = temporaryDirectory('config')
  writeFileSync(
    join(directory, 'a.json'),
    JSON.stringify({ datacenter: 'one', node_name: 'n1', log_level: 'debug', ports: { http: 1, dns: 2 }, services: [{ name: 'a' }] }),
  )
  writeFileSync(join(directory, 'b.yaml'), 'datacenter: TWO\nservices:\n  - name: b\n')
  const config = loadConfig({
    files: [directory],
    env: { ISTHMUS_AGENT_PORTS_HTTP: '11', ISTHMUS_AGENT_NODE_NAME: 'n2', PATH: '/bin' },
    flags: { node_name: 'n3', data_dir: '/x', bind_addr: '127.0.0.1' },
  })
  t.match(config, {
    datacenter: 'two',
    nodeName: 'n3',
    logLevel: 'debug',
    listeners: { http: { host: '127.0.0.1', port: 11 }, dns: { port: 2 } },
  })
  t.same(
    config.services.map(each => each.name),
    ['a', 'b'],
  )
  t.end()
})

t.test('--dev needs no data_dir, is on loopback and opens plaintext gRPC', t => {
  const config = loadConfig({ dev: true })
  t.equal(config.dataDir, undefined)
  t.same(config.listeners, {
    http: { host: '127.0.0.1', port: 8500 },
    dns: { host: '127.0.0.1', port: 8600 },
    grpc: { host: '127.0.0.1', port: 8502 },
    grpcTls: { host: '127.0.0.1', port: 8503 },
  })
  t.end()
})

t.test('a port of -1 turns a server off', t => {
  t.match(loadConfig({ dev: true, flags: { ports: { dns: -1, grpc: -1 } } }).listeners, { dns: undefined, grpc: undefined })
  t.end()
})

t.test('refusals name the key and the next step', t => {
  const cases: [string, Record<string, unknown>, RegExp][] = [
    ['an unknown key', { bogus: 1 }, /invalid config key bogus/],
    ['a key by the name that its file uses', { http_config: { use_cache: 'x' } }, /\* http_config\.use_cache: /],
    ['a bad type', { ports: { http: 'x' } }, /ports\.http: /],
    ['a port out of range', { ports: { dns: 70_000 } }, /ports\.dns: /],
    ['a bad datacenter', { datacenter: 'a b' }, /datacenter: must be letters/],
    ['a bad address', { bind_addr: 'nowhere' }, /bind_addr: must be an IP address/],
    [
      'an open client address',
      { client_addr: '0.0.0.0' },
      /client_addr 0\.0\.0\.0 is not a loopback address.*allow_unauthenticated_clients/,
    ],
    ['an open HTTP address', { addresses: { http: '10.0.0.1' } }, /addresses\.http 10\.0\.0\.1 is not a loopback address/],
    ['a bad level', { log_level: 'loud' }, /log_level: must be one of/],
  ]
  for (const [what, flags, message] of cases) t.throws(() => loadConfig({ dev: true, flags }), { message }, what)
  t.throws(() => loadConfig({}), /data_dir cannot be empty.*--dev/)
  t.throws(() => loadConfig({ files: ['/nowhere/agent.json'], dev: true }), /cannot read configuration \/nowhere\/agent\.json/)
  t.doesNotThrow(() => loadConfig({ dev: true, flags: { client_addr: '0.0.0.0', allow_unauthenticated_clients: true } }))
  t.end()
})

t.test('HCL files read as JSON ones do; blocks of several files make one list, and an unknown key is named with its file', t => {
  const directory = t.testdir({
    'a.hcl': 'datacenter = "one"\nports {\n  http = 11\n}\nservices {\n  name = "a"\n  port = 1\n  checks {\n    ttl = "9s"\n  }\n}\n',
    'b.hcl': 'ports { dns = 12 }\nservices {\n  name = "b"\n}\nservices {\n  name = "c"\n}\n',
    'c.json': '{"services": [{"name": "d"}], "config_entries": [{"bootstrap": {"kind": "mesh"}}]}',
    'd.hcl': '{"node_name": "json-in-hcl"}',
    'e.json': '',
    'ignored.txt': '???',
  })
  const config = loadConfig({ dev: true, files: [directory], hcl: ['ports { grpc = 13 }', 'node_meta { a = "b" }'] })
  t.match(config, {
    datacenter: 'one',
    nodeName: 'json-in-hcl',
    nodeMeta: { a: 'b' },
    listeners: { http: { port: 11 }, dns: { port: 12 }, grpc: { port: 13 } },
    configEntries: { bootstrap: [{ kind: 'mesh' }] },
  })
  t.same(
    config.services.map(each => each.name),
    ['a', 'b', 'c', 'd'],
  )
  t.equal(config.services[0]!.checks?.length, 1)
  const broken = t.testdir({
    'v.hcl': 'bogus = 1\nports {\n  htp = 1\n}\n',
    'w.hcl': 'a = [1 2]',
    'twice.hcl': '# the port of prot\nservice {\n  name = "a"\n  prot = 1\n}\n',
  })
  t.throws(() => loadConfig({ dev: true, files: [join(broken, 'v.hcl')] }), {
    message: `failed to parse ${join(broken, 'v.hcl')}: 2 errors occurred:\n\t* invalid config key bogus at line 1\n\t* invalid config key ports.htp at line 3; did you mean http?\n\n`,
  })
  t.throws(() => loadConfig({ dev: true, files: [join(broken, 'twice.hcl')] }), {
    message: /invalid config key service\.prot; did you mean port\?/,
  })
  t.throws(() => loadConfig({ dev: true, files: [join(broken, 'w.hcl')] }), {
    message: `failed to parse ${join(broken, 'w.hcl')}: At 1:8: expected "," or "]", found "2"`,
  })
  t.throws(
    () => loadConfig({ dev: true, hcl: ['bogus {}'] }),
    /failed to parse flags-0\.hcl: 1 error occurred:\n\t\* invalid config key bogus/,
  )
  t.end()
})

t.test('a file that names other agents starts no cluster of its own', t => {
  const dir = t.testdir({ empty: {}, full: { store: '' }, 'a.hcl': 'retry_join = ["10.0.0.2"]\nserver = true\n' })
  const files = [join(dir, 'a.hcl')]
  const start = (data: string, flags = {}) => loadConfig({ files, flags: { data_dir: join(dir, data), bind_addr: '127.0.0.1', ...flags } })
  t.throws(() => start('empty'), {
    code: 'unsupported',
    message:
      /^retry_join: servers of one cluster share a store.*add store .* on all servers, set bootstrap_expect = 1 .*, or server = false/,
  })
  t.match(start('full').warnings, [/^retry_join has no meaning here: servers of one cluster share a store.*It continues with the data in/])
  t.same(start('empty', { bootstrap_expect: 1 }).warnings, [])
  t.same(start('empty', { bootstrap: true }).warnings, [])
  t.throws(() => start('empty', { retry_join: [], bootstrap_expect: 3 }), /^retry_join: servers of one cluster share a store/)
  t.throws(
    () => loadConfig({ flags: { data_dir: join(dir, 'empty'), bootstrap_expect: 3 } }),
    /^bootstrap_expect = 3: servers of one cluster share a store/,
  )
  t.match(judgeConfig({ files }).warnings, [/^retry_join: .*With an empty data_dir the agent would not start/])
  t.same(loadConfig({ dev: true, files }).warnings, [])
  t.throws(() => loadConfig({ dev: true, flags: { bootstrap_expect: 3 } }), /^bootstrap_expect = 3 is not allowed with --dev/)
  t.end()
})

t.test('the data directory of a Consul is refused by name, unless there is a store of ours', t => {
  const dir = t.testdir({
    server: { raft: {}, serf: {}, services: {} },
    client: { serf: {} },
    used: { raft: {}, store: '' },
    own: { store: '' },
  })
  const judge = (name: string) => checkConsulData(join(dir, name))
  t.throws(() => judge('server'), {
    code: 'unsupported',
    message: /server holds data of Consul \(raft, serf\), which isthmus cannot read.*Set another data_dir.*kv import/,
  })
  t.throws(() => judge('client'), /client holds data of Consul \(serf\)/)
  t.match(judge('used'), /used holds data of Consul \(raft\), which are not read; the agent uses its own store/)
  t.same(judge('own'), undefined, 'a directory with only an isthmus store causes no warning')
  t.same(judge('missing'), undefined, 'a missing directory causes no warning')
  t.same(checkConsulData(undefined), undefined, 'no data directory causes no warning')
  const flags = { data_dir: join(dir, 'server'), bind_addr: '127.0.0.1', server: true, retry_join: ['10.0.0.2'] }
  t.throws(() => loadConfig({ flags }), /holds data of Consul/)
  t.end()
})

t.test('every key of a block is judged: served, told of, refused by the missing feature, or no key at all', t => {
  const judge = (text: string) => loadConfig({ dev: true, hcl: [text] }).warnings
  const quiet = [
    'acl { enabled = false }',
    'acl { default_policy = "allow" }',
    'ports { grpc_tls = 8503 https = -1 }',
    'ui_config { enabled = false }',
    'dns_config { use_cache = false }',
    'limits { http_max_conns_per_client = 0 }',
    'disable_remote_exec = true',
    'telemetry { prometheus_retention_time = "60s" disable_hostname = true }',
    'connect { ca_provider = "consul" }',
  ]
  for (const text of quiet) t.same(judge(text), [], text)
  const told: [string, RegExp][] = [
    ['performance { raft_multiplier = 1 }', /^flags-0\.hcl: performance has no meaning here: there is no raft/],
    ['acl_enforce_version_8 = true', /^flags-0\.hcl: acl_enforce_version_8 has no meaning here: /],
    ['ports { serf_lan = 8301 }', /ports\.serf_lan has no meaning here: agents do not gossip/],
    ['dns_config { allow_stale = true }', /dns_config\.allow_stale has no meaning here/],
    ['telemetry { statsite_address = "127.0.0.1:8125" }', /telemetry\.statsite_address has no meaning here: metrics are sent only/],
    ['telemetry { dogstatsd_addr = "unix:///run/dsd" }', /^telemetry\.dogstatsd_addr "unix:.*" gets no metrics: write HOST:PORT/],
    ['node_name = "my node"', /^node_name "my node" cannot be looked up by DNS/],
    ['enable_script_checks = true', /^enable_script_checks: while ACLs are enforced/],
    ['ui_dir = "/ui"', /ui_dir has no meaning here: the web UI is built in/],
    ['limits { kv_max_value_size = 1000000 }', /limits\.kv_max_value_size is 1000000, but the store accepts at most 716800 bytes/],
  ]
  for (const [text, warning] of told) t.match(judge(text), [warning], text)
  const refused: [string, RegExp][] = [
    ['server = false', /^this agent is a client, and no server is named; set retry_join, or make a join token/],
    ['connect { ca_provider = "aws-pca" }', /^connect\.ca_provider aws-pca is not supported/],
    ['acl { enable = true }', /invalid config key acl\.enable; did you mean enabled\?\n/],
    ['performance { raft_multiplyer = 1 }', /invalid config key performance\.raft_multiplyer; did you mean raft_multiplier\?\n/],
    ['performance { raft_multiplier = 11 }', /performance\.raft_multiplier: /],
    ['retry_jion = ["server"]', /invalid config key retry_jion; did you mean retry_join\?\n/],
    ['service { name = "web" prot = 1 }', /invalid config key service\.prot; did you mean port\?\n/],
    ['ports { serf = 1 }', /invalid config key ports\.serf\n/],
    ['encrypt = "zz"', /encrypt: must be 16, 24 or 32 bytes as base64/],
    ['reconnect_timeout = "8"', /reconnect_timeout: .*invalid duration/],
    ['ports { http = "8500" }', /ports\.http: must be a number without quotes, and is a quoted string/],
    ['retry_join = "10.0.0.2"', /retry_join: must be a list, and is a quoted string/],
    ['node_meta { a = 1 }', /node_meta.*: must be a quoted string, and is a number without quotes/],
    ['check_update_interval = 10', /check_update_interval: .*write "10s" for seconds/],
    ['service { name = "a" check { tcp = "127.0.0.1:1" interval = 10 } }', /service\.check\.interval: .*write "10s" for seconds/],
    ['service { name = "a" check { tcp = "127.0.0.1:1" } }', /^service "a": Invalid check: Interval must be > 0/],
    ['check { ttl = "1s" }', /^check 0: Missing check name/],
    ['config_entries { bootstrap { kind = "mash" } }', /^config_entries\.bootstrap\[0\]: invalid config entry kind: mash/],
    ['connect { ca_config { leaf_cert_ttl = "1m" } }', /^connect\.ca_config: .*leaf cert TTL must be greater/],
    ['node_meta { "consul-x" = "a" }', /^node_meta: .*reserved for internal use/],
  ]
  for (const [text, message] of refused) t.throws(() => judge(text), message, text)
  t.end()
})

t.test('files as tools and editors leave them are read, or refused with their place', t => {
  const dir = t.testdir({
    mounted: { '..2026': { 'server.json': '{"node_name": "mounted"}' }, 'notes.txt': 'x' },
    'config.json20171119-63488': '{"node_name": "json"}',
    'consul.conf': '# managed\nnode_name = "hcl"',
    'comma.hcl': '{\n  "dns_config": {\n    "service_ttl": { "*": "0s" }\n    "node_ttl": "9s"\n  }\n}',
    'braces.hcl': '{\n  acl = {\n    enabled = false\n  }\n}',
    'two.hcl': 'node_meta { a = "1" }\nnode_meta { b = "2" }\nservice { name = "x" }\nservice { name = "y" }',
    'first.hcl': 'dns_config { node_ttl = "5s" }\nnode_meta { a = "0" c = "3" }',
    'twice.json': '{"check": {"name": "a", "ttl": "1s"},\n "check": {"name": "b", "ttl": "1s"}}',
  })
  // As a container mounts a map of files.
  symlinkSync('..2026', join(dir, 'mounted/..data'))
  symlinkSync('..data/server.json', join(dir, 'mounted/server.json'))
  const load = (...names: string[]) => loadConfig({ dev: true, files: names.map(name => join(dir, name)) })
  t.match(load('mounted'), { nodeName: 'mounted', warnings: [/notes\.txt is not read: its name ends neither in \.hcl nor/] })
  t.equal(load('config.json20171119-63488').nodeName, 'json')
  t.equal(load('consul.conf').nodeName, 'hcl')
  t.match(load('first.hcl', 'two.hcl'), {
    nodeMeta: { a: '1', b: '2', c: '3' },
    dnsConfig: { nodeTtlMs: 5000 },
    services: [{ name: 'x' }, { name: 'y' }],
  })
  t.throws(() => load('comma.hcl'), /comma\.hcl: Expected ',' or '}' after property value, at line 4, column 5$/)
  t.throws(() => load('braces.hcl'), /braces\.hcl: HCL has no braces around the whole file/)
  t.throws(() => load('twice.json'), /twice\.json: line 2: check is defined twice; put all of them in one list, checks$/)
  t.end()
})

t.test('the form of a file is a type, too', t => {
  const settings: AgentSettings = {
    node_name: 'typed',
    acl: { enabled: false },
    ports: { http: 0, serf_lan: -1 },
    dns_config: { node_ttl: '5s', service_ttl: { '*': '1s' } },
    services: [{ name: 'web', connect: { sidecar_service: {} }, check: { http: 'http://127.0.0.1/', interval: '10s' } }],
  }
  t.match(loadConfig({ dev: true, flags: settings }), { nodeName: 'typed', dnsConfig: { nodeTtlMs: 5000 }, services: [{ name: 'web' }] })
  // @ts-expect-error -- no such key
  const wrong: AgentSettings = { nodename: 'x' }
  t.ok(wrong)
  t.end()
})

t.test('settings that an earlier release took with any value do not keep an agent with data from starting', t => {
  const dir = t.testdir({
    'raft.json': JSON.stringify({ raft_protocol: '3', telemetry: { foo: 1 }, performance: 'fast' }),
    'socket.json': JSON.stringify({ addresses: { http: 'unix:///run/my mesh/http.sock' } }),
    'ca.json': JSON.stringify({ connect: { ca_config: { leaf_cert_ttl: '5m' } } }),
    data: { store: {} },
  })
  const load = (name: string, dataDir: string) =>
    loadConfig({ files: [join(dir, name)], flags: { data_dir: dataDir, bind_addr: '127.0.0.1' } })
  const passedOver = load('raft.json', join(dir, 'data')).warnings.filter(each => each.includes('the key has no effect and is ignored'))
  t.equal(passedOver.length, 3)
  t.throws(() => load('raft.json', join(dir, 'new')), /raft.json: /)
  t.same(load('socket.json', '/x').listeners.http, { socketPath: '/run/my mesh/http.sock' })
  t.throws(() => load('ca.json', join(dir, 'new')), /leaf cert TTL must be greater/)
  t.match(
    load('ca.json', join(dir, 'data')).warnings.join(),
    /leaf cert TTL must be greater.*this cluster keeps the configuration that it has/,
  )
  t.end()
})

t.test('validate and the agent name what the services of a file ask for and do not get', t => {
  const dir = t.testdir({
    'far.hcl':
      'service {\n name = "web"\n port = 1\n connect { sidecar_service { proxy { upstreams { destination_name = "b" datacenter = "west" local_bind_port = 7 } } } }\n}',
    'west.hcl': 'datacenter = "west"',
  })
  const far = [join(dir, 'far.hcl')]
  const missing = /^service "web": .*Upstreams\["b"\] has a listener only if the datacenter here is west/
  t.match(judgeConfig({ files: far }).warnings, [missing])
  t.match(loadConfig({ dev: true, files: far }).warnings, [missing])
  t.same(loadConfig({ dev: true, files: [dir] }).warnings, [])
  t.end()
})

t.test('a YAML file of another program in the directory is passed over, and a mistake in one of ours is not', t => {
  const load = (files: Record<string, string>) =>
    loadConfig({ dev: true, files: [t.testdir({ 'agent.hcl': 'node_name = "n"', ...files })] })
  for (const text of [
    'version: "3"\nservices:\n  db:\n    image: postgres\n',
    'services:\n  db:\n    image: postgres\nvolumes:\n  data:\n',
    'global:\n  scrape_interval: 15s\nscrape_configs: []\n',
  ]) {
    t.match(load({ 'other.yml': text }), {
      nodeName: 'n',
      warnings: [/other\.yml is not read: it has no key of an agent's configuration$/],
    })
  }
  t.match(load({ 'own.yaml': 'datacenter: west\n' }), { datacenter: 'west', warnings: { length: 0 } })
  t.throws(() => load({ 'own.yaml': 'datacentre: west\n' }), /invalid config key datacentre/)
  t.throws(() => load({ 'own.yaml': 'acl:\n  enabeld: true\nvolumes: {}\n' }), /invalid config key acl\.enabeld/)
  t.throws(() => load({ 'own.yaml': 'services:\n  - name: web\n    prot: 1\n' }), /prot/)
  t.end()
})

t.test('the service links of Kubernetes are not settings', async t => {
  const suffixes = [
    'SERVICE_HOST',
    'SERVICE_PORT',
    'SERVICE_PORT_HTTP_PORT',
    'PORT',
    'PORT_53_UDP',
    'PORT_8500_TCP_PORT',
    'PORT_8500_TCP_ADDR',
  ]
  const names = ['ISTHMUS_AGENT', 'ISTHMUS_AGENT_DNS'].flatMap(service => suffixes.map(suffix => `${service}_${suffix}`))
  const env = { ...Object.fromEntries(names.map(name => [name, '1'])), ISTHMUS_AGENT_PORTS_HTTP: '11' }
  t.has(loadConfig({ dev: true, env }).listeners.http, { port: 11 })
  t.throws(() => loadConfig({ dev: true, env: { ISTHMUS_AGENT_PORT: '11' } }), /port/, 'a typo is still refused')
})

t.test('a restriction without effect stops a new agent, and is a warning for one with data', async t => {
  const used = t.testdir({ store: {} })
  for (const text of [
    'serf_lan_allowed_cidrs = ["127.0.0.0/8"]',
    'tls { grpc { verify_incoming = true } }',
    'limits { request_limits { mode = "enforcing" } }',
  ]) {
    const load = (data_dir: string) => loadConfig({ hcl: [text], flags: { data_dir, bind_addr: '127.0.0.1' } })
    t.throws(() => load(join(used, 'new')), /is not enforced; .* remove the key/)
    t.match(load(used).warnings.join(), /is not enforced/)
  }
})
