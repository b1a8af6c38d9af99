// `acl` of a configuration, with the names that its keys had in earlier versions of Consul, and what it allows listeners.
import t from 'tap'
import { loadConfig } from '../../../src/agent/config/load.ts'

const load = (...hcl: string[]) => loadConfig({ dev: true, hcl })

t.test('the whole block is read', t => {
  const { acl, warnings } = load(`acl {
    enabled = true
    default_policy = "deny"
    enable_key_list_policy = true
    enable_token_persistence = true
    tokens {
      initial_management = "m"
      agent = "a"
      agent_recovery = "r"
      default = "d"
      config_file_service_registration = "c"
      replication = ""
    }
  }`)
  t.strictSame(acl, {
    enabled: true,
    defaultPolicy: 'deny',
    enableKeyListPolicy: true,
    enableTokenPersistence: true,
    remote: { ttlMs: 30_000, downPolicy: 'extend-cache' },
    tokens: { initialManagement: 'm', agent: 'a', agentRecovery: 'r', default: 'd', configFileServiceRegistration: 'c' },
  })
  t.same(warnings, [])
  t.strictSame(load().acl, {
    enabled: undefined,
    defaultPolicy: undefined,
    enableKeyListPolicy: false,
    enableTokenPersistence: false,
    remote: { ttlMs: 30_000, downPolicy: 'extend-cache' },
    tokens: {},
  })
  t.end()
})

t.test('what other keys mean here is told, and a wrong value is refused', t => {
  t.strictSame(load('acl { policy_ttl = "20s" role_ttl = "10s" token_ttl = "15s" down_policy = "deny" }').acl.remote, {
    ttlMs: 10_000,
    downPolicy: 'deny',
  })
  t.equal(load('acl { token_ttl = "" down_policy = "" }').acl.remote.downPolicy, 'extend-cache')
  t.match(load('acl { enable_token_replication = true }').warnings, [/each cluster has tokens of its own/])
  for (const policy of ['ask', 'Deny']) t.throws(() => load(`acl { default_policy = "${policy}" }`), /acl\.default_policy: /)
  t.throws(() => load('acl { down_policy = "ask" }'), /acl\.down_policy: must be allow, deny, extend-cache or async-cache/)
  t.throws(() => load('acl { tokens { root = "x" } }'), /invalid config key acl\.tokens\.root/)
  t.throws(() => load('acl = "on"'), /acl: must be a map, and is a quoted string/)
  t.end()
})

t.test('former names count as the present ones, which win within a file', t => {
  const old = `
    acl_datacenter = "dc1"
    acl_default_policy = "deny"
    acl_down_policy = "deny"
    acl_ttl = "10s"
    acl_enable_key_list_policy = true
    acl_token = "d"
    acl_agent_token = "a"
    acl_agent_master_token = "r"
    acl_master_token = "m"
    acl_replication_token = "x"`
  const { acl, warnings } = load(old)
  const tokens = { default: 'd', agent: 'a', agentRecovery: 'r', initialManagement: 'm', replication: 'x' }
  const remote = { ttlMs: 10_000, downPolicy: 'deny' }
  t.strictSame(acl, { enabled: true, defaultPolicy: 'deny', enableKeyListPolicy: true, enableTokenPersistence: false, remote, tokens })
  t.ok(warnings.includes('flags-0.hcl: acl_token is a deprecated alias of acl.tokens.default; rename it'))
  t.ok(warnings.some(each => each.startsWith('flags-0.hcl: acl_datacenter means acl.enabled = true')))
  t.equal(warnings.filter(each => each.includes('deprecated alias')).length, 9)

  t.match(load('acl { tokens { master = "old" initial_management = "new" agent_master = "r" } }').acl.tokens, {
    initialManagement: 'new',
    agentRecovery: 'r',
  })
  t.equal(load('acl_token = "top" acl { tokens { default = "own" } }').acl.tokens.default, 'own')
  t.equal(load('acl { tokens { default = "first" } }', 'acl_token = "later"').acl.tokens.default, 'later', 'a later file wins, as ever')
  const flags = { acl: { tokens: { master: 'm' } } }
  t.equal(loadConfig({ dev: true, flags }).acl.tokens.initialManagement, 'm')
  t.same(flags, { acl: { tokens: { master: 'm' } } }, 'what was given stays as it is')
  t.end()
})

t.test('clients on other hosts need ACLs that deny by default, or an operator who insists', t => {
  const closed = 'acl { enabled = true default_policy = "deny" }'
  for (const open of ['client_addr = "0.0.0.0"', 'addresses { http = "10.0.0.1" }', 'client_addr = "::"']) {
    for (const acl of [
      '',
      'acl { enabled = true }',
      'acl { default_policy = "deny" }',
      'acl { enabled = false default_policy = "deny" }',
    ]) {
      t.throws(
        () => load(open, acl),
        /is not a loopback address, and without ACLs anyone .* set acl \{ enabled = true default_policy = "deny" \}/,
      )
    }
    t.type(load(open, closed).needsAcls, 'string')
    t.equal(load(open, 'allow_unauthenticated_clients = true').needsAcls, undefined)
  }
  t.equal(load(closed).needsAcls, undefined)
  t.end()
})
