// Rules as they are read: HCL, JSON, any case; and every refusal with the text that clients know.
import t from 'tap'
import { builtinPolicies, nodeIdentityRules, serviceIdentityRules } from '../../../src/mesh/acl/builtin-policies.ts'
import { parseRules, type PolicyRules } from '../../../src/mesh/acl/rules.ts'

const web = { resource: 'service', name: 'web', prefix: false, level: 'read' }

t.test('one rule has many spellings', async t => {
  const texts = [
    'service "web" { policy = "read" }',
    'SERVICE "web" { Policy = "READ" }',
    'service = { web = { policy = "read" } }',
    'service { web { policy = "read" } }',
    '{"service": {"web": {"policy": "read"}}}',
    ' {"service": [{"web": {"policy": "read"}}]}',
    '{"service": {"web": [{"policy": "read"}]}}',
  ]
  for (const text of texts) t.same(parseRules(text), { ok: true, rules: { plain: {}, named: [web] }, ignored: [], unknown: [] }, text)
})

t.test('all resources, with their prefix forms', async t => {
  const named = ['agent', 'event', 'identity', 'key', 'node', 'query', 'service', 'session']
  const text = [
    'acl = "write" keyring = "read" mesh = "deny" operator = "" peering = "read"',
    ...named.map(each => `${each} "a" { policy = "write" } ${each}_prefix "" { policy = "deny" }`),
    'service_prefix "b" { policy = "read" intentions = "write" }',
    'key "c" { policy = "list" }',
  ].join('\n')
  const parsed = parseRules(text)
  t.ok(parsed.ok)
  if (!parsed.ok) return
  t.same(parsed.rules.plain, { acl: 'write', keyring: 'read', mesh: 'deny', peering: 'read' })
  t.equal(parsed.rules.named.length, 18)
  t.same(
    parsed.rules.named.filter(({ name }) => name === 'b' || name === 'c'),
    [
      { resource: 'key', name: 'c', prefix: false, level: 'list' },
      { resource: 'service', name: 'b', prefix: true, level: 'read', intentions: 'write' },
    ],
  )
})

t.test('a wrong level is refused in the words that clients know', async t => {
  const enterprise = 'EnterpriseRule:acl.EnterpriseRule{}'
  const refusals = {
    'acl = "zz"': 'Invalid acl policy: "zz"',
    'keyring = "list"': 'Invalid keyring policy: "list"',
    'agent_prefix "x" { policy = "zz" }': 'Invalid agent_prefix policy: &acl.AgentRule{Node:"x", Policy:"zz"}',
    'service "a" { policy = "zz" }': `Invalid service policy: &acl.ServiceRule{Name:"a", Policy:"zz", Intentions:"", ${enterprise}}`,
    'service "a" { }': `Invalid service policy: &acl.ServiceRule{Name:"a", Policy:"", Intentions:"", ${enterprise}}`,
    'service "a" { policy = "list" }': `Invalid service policy: &acl.ServiceRule{Name:"a", Policy:"list", Intentions:"", ${enterprise}}`,
    'service "a" { policy = "write" intentions = "zz" }': `Invalid service intentions policy: &acl.ServiceRule{Name:"a", Policy:"write", Intentions:"zz", ${enterprise}}`,
    'key_prefix "a/" { policy = "" }': `Invalid key_prefix policy: &acl.KeyRule{Prefix:"a/", Policy:"", ${enterprise}}`,
    'node "a" { policy = 3 }': `Invalid node policy: &acl.NodeRule{Name:"a", Policy:"3", ${enterprise}}`,
    'session "a" { policy = "zz" }': 'Invalid session policy: &acl.SessionRule{Node:"a", Policy:"zz"}',
    'event "a" { policy = "zz" }': 'Invalid event policy: &acl.EventRule{Event:"a", Policy:"zz"}',
    'query_prefix "a" { policy = "zz" }': 'Invalid query_prefix policy: &acl.PreparedQueryRule{Prefix:"a", Policy:"zz"}',
  }
  for (const [text, problem] of Object.entries(refusals)) t.has(parseRules(text), { ok: false, problem }, text)
})

t.test('what is not known is ignored as in Consul, and named', async t => {
  const cases: [string, PolicyRules['named'], RegExp][] = [
    ['services "a" { policy = "deny" }', [], /^"services" is not an ACL resource; use one of: acl, /],
    [
      'key "a" { policy = "write" sentinel { code = "x" } }',
      [{ resource: 'key', name: 'a', prefix: false, level: 'write' }],
      /^key "a" has no member "sentinel"; it takes policy$/,
    ],
    [
      'service "a" { policy = "read" intention = "deny" }',
      [{ resource: 'service', name: 'a', prefix: false, level: 'read' }],
      /^service "a" has no member "intention"; it takes policy and intentions$/,
    ],
  ]
  for (const [text, named, ignored] of cases)
    t.matchOnly(parseRules(text), { ok: true, rules: { plain: {}, named }, ignored: [ignored], unknown: [ignored] }, text)
})

t.test('what cannot be read is refused, and says what was meant', async t => {
  const refusals: [string, RegExp][] = [
    ['service "a" { polcy = "deny" }', /^Invalid service policy: /],
    ['service { policy = "deny" }', /: a rule is written service "NAME" \{ policy = "read" \}$/],
    ['service = "deny"', /: a rule is written service "NAME"/],
    ['acl { policy = "read" }', /: acl takes a level: acl = "read"$/],
    ['acl = "deny" ACL = "write"', /: acl is given twice$/],
    ['{"acl": "deny", "acl": "write"}', /: line 1: acl is given twice$/],
    ['{"acl": "deny"', /^Failed to parse ACL rules: /],
    ['zzz {', /^Failed to parse ACL rules: At 1:/],
  ]
  for (const [text, problem] of refusals) {
    const parsed = parseRules(text)
    t.match(parsed.ok ? 'taken' : parsed.problem, problem, text)
  }
})

t.test('no rules are rules, and those that are built in can be read', async t => {
  const none = { ok: true, rules: { plain: {}, named: [] }, ignored: [], unknown: [] }
  for (const text of ['', '  ', '# only a comment', '{}']) t.same(parseRules(text), none)
  for (const text of [...builtinPolicies.map(each => each.rules), serviceIdentityRules('web'), nodeIdentityRules('n1')]) {
    t.ok(parseRules(text).ok, text)
  }
})
