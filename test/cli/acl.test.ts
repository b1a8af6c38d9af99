// `isthmus acl`, `login` and `logout` against an agent whose access control lists are on: what scripts read of `consul`.
import { generateKeyPairSync, sign } from 'node:crypto'
import { readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { isthmus } from './harness.ts'

const uuid = /[0-9a-f]{8}-(?:[0-9a-f]{4}-){3}[0-9a-f]{12}/g
const agent = await agentWithHttp({ grpc: false, datacenter: 'dc3', acl: {} })
const dir = temporaryDirectory('cli-acl')
t.teardown(() => agent.close())

/** What a command prints, with ids and times put aside. */
async function run(args: string[], token = root): Promise<{ code: number; text: string }> {
  const { code, stdout, stderr } = await isthmus(args, { env: { ISTHMUS_HTTP_ADDR: agent.url, ISTHMUS_HTTP_TOKEN: token } })
  return { code, text: (stdout + stderr).replace(uuid, 'ID').replace(/\d{4}-\d\d-\d\d \S+ \+0000/g, 'TIME') }
}
const done = (text: string) => ({ code: 0, text })
const failed = (text: string) => ({ code: 1, text })

const root = '2b778dd9-f5f1-6f29-b4b4-9a5fa948757a'

t.test('from the first token to one that may do a little', async t => {
  const first = await run(['acl', 'bootstrap', root], '')
  t.same(
    first,
    done(
      'AccessorID:       ID\nSecretID:         ID\nDescription:      Bootstrap Token (Global Management)\nLocal:            false\nCreate Time:      TIME UTC\nPolicies:\n   ID - global-management\n\n',
    ),
  )
  t.match(
    await run(['acl', 'bootstrap'], ''),
    failed('Failed ACL bootstrapping: Unexpected response code: 403 (Permission denied: ACL bootstrap no longer'),
  )
  const rules = join(dir, 'rules.hcl')
  writeFileSync(rules, 'key_prefix "" { policy = "read" }')
  const policy = 'ID:           ID\nName:         readers\nDescription:  \nDatacenters:  \nRules:\nkey_prefix "" { policy = "read" }\n'
  t.same(await run(['acl', 'policy', 'create', '-name=readers', '-rules', `@${rules}`]), done(policy))
  t.same(await run(['acl', 'policy', 'read', '-name', 'readers']), done(policy))
  t.same(await run(['acl', 'role', 'create', '-name', 'team', '-policy-name', 'readers', '-service-identity', 'web:dc3,dc4']), {
    code: 0,
    text: 'ID:           ID\nName:         team\nDescription:  \nPolicies:\n   ID - readers\nService Identities:\n   web (Datacenters: dc3, dc4)\n\n',
  })
  const secret = '22222222-2222-3333-4444-555555555555'
  const id = '11111111-2222-3333-4444-555555555555'
  const made = await run(['acl', 'token', 'create', '-accessor', id, '-secret', secret, '-role-name', 'team', '-node-identity', 'n1:dc3'])
  t.match(made, { code: 0, text: 'Roles:\n   ID - team\nNode Identities:\n   n1 (Datacenter: dc3)\n' })
  t.same(await run(['kv', 'put', 'a', 'x']), done('Success! Data written to: a\n'))
  t.same(await run(['kv', 'get', 'a'], secret), done('x\n'))
  t.match(await run(['kv', 'put', 'a', 'y'], secret), failed('lacks permission \'key:write\' on "a"'))
  const changed = await run(['acl', 'token', 'update', '-accessor-id', '1111', '-append-policy-name', 'readers', '-description', 'new'])
  t.match(
    changed,
    { code: 0, text: 'Policies:\n   ID - readers\nRoles:\n   ID - team\nNode Identities:\n   n1' },
    'what is not named stays',
  )
  t.match(await run(['acl', 'token', 'read', '-self'], secret), { code: 0, text: 'Description:      new\n' })
  t.match(await run(['acl', 'token', 'delete', '-accessor-id', id]), {
    code: 0,
    text: /^Token "ID" deleted successfully\nStill open: certificates/,
  })
  t.match(await run(['kv', 'get', 'a'], secret), failed('Unexpected response code: 403 (ACL not found)'))
  t.same(await run(['acl', 'policy', 'update', '-name', 'readers', '-no-merge', '-description', 'x']), {
    code: 0,
    text: 'ID:           ID\nName:         readers\nDescription:  x\nDatacenters:  \nRules:\n\n',
  })
})

t.test('what is missing is said, and ids may be cut short only where one begins so', async t => {
  const needs = '-policy-name, -policy-id, -role-name, -role-id, -service-identity, or -node-identity at least once\n'
  t.same(await run(['acl', 'token', 'create']), failed(`Cannot create a token without specifying ${needs}`))
  t.same(await run(['acl', 'token', 'create', '-service-identity', 'web:']), failed('Malformed -service-identity argument: "web:"\n'))
  t.same(await run(['acl', 'policy', 'read', '-id', 'nope']), failed('Error determining policy ID: No such policy ID with prefix: nope\n'))
  t.same(
    await run(['acl', 'policy', 'read', '-id', '0000']),
    failed('Error determining policy ID: 2 IDs begin with 0000; give more characters\n'),
  )
  t.match(
    await run(['operator', 'key', 'export'], ''),
    failed(
      "did not return the path of its cluster key: Unexpected response code: 403 (Permission denied: anonymous token lacks permission 'acl:write'",
    ),
  )
  t.match(await run(['acl', 'set-agent-token', 'zz', 'x']), failed('Unknown token type'))
  t.same(await run(['acl', 'set-agent-token', 'agent', root]), done('ACL token "agent" set successfully\n'))
})

t.test('forms of older commands are taken', async t => {
  const secret = join(dir, 'secret')
  writeFileSync(secret, `${root}\n`)
  t.match(await run(['acl', 'bootstrap', secret], ''), failed('ACL bootstrap no longer'), 'a file without @')
  t.match((await run(['acl', 'bootstrap'], '')).text, /^.*reset index: \d+.* the file acl-bootstrap-reset in the data_dir .*\n$/)
  t.match(await run(['acl', 'bootstrap', join(dir, 'none')], ''), failed('no such file'))
  t.match(await run(['acl', 'set-agent-token', 'config_file_service_registration', root]), { code: 0 })
  t.same(await run(['acl', 'set-agent-token', 'config_file_service_registration', '']), {
    code: 0,
    text: 'ACL token "config_file_service_registration" set successfully\n',
  })
  await run(['acl', 'policy', 'create', '-name', 'one'])
  await run(['acl', 'policy', 'create', '-name', 'two'])
  t.match(await run(['acl', 'token', 'update', '-accessor-id', 'anonymous', '-policy-name', 'one']), { text: 'Policies:\n   ID - one\n' })
  t.match(await run(['acl', 'token', 'update', '-id', 'anonymous', '-merge-policies', '-policy-name', 'two']), {
    text: 'Policies:\n   ID - one\n   ID - two\n',
  })
  t.match(await run(['acl', 'token', 'read', '-id', 'anonymous']), { text: 'Description:      Anonymous Token\n' })
  const id = '33333333-2222-3333-4444-555555555555'
  await run(['acl', 'token', 'create', '-accessor', id, '-service-identity', 'web'])
  t.match(await run(['acl', 'token', 'read', '-expanded', '-id', id]), { text: '\nsynthetic policy for service identity "web":\n   ' })
})

t.test('a login writes a token that nobody else can read, and a logout ends it', async t => {
  const { publicKey, privateKey } = generateKeyPairSync('ed25519')
  const part = (value: unknown) => Buffer.from(JSON.stringify(value)).toString('base64url')
  const signed = `${part({ alg: 'EdDSA' })}.${part({ exp: Math.floor(Date.now() / 1000) + 600, team: 'web' })}`
  const [bearer, sink, config] = ['bearer', 'sink', 'config'].map(name => join(dir, name)) as [string, string, string]
  writeFileSync(bearer, `${signed}.${sign(null, Buffer.from(signed), privateKey).toString('base64url')}\n`)
  writeFileSync(
    config,
    JSON.stringify({ JWTValidationPubKeys: [publicKey.export({ type: 'spki', format: 'pem' })], ClaimMappings: { team: 'team' } }),
  )
  t.match(await run(['acl', 'auth-method', 'create', '-name', 'sso', '-type', 'jwt', '-config', `@${config}`]), { code: 0 })
  t.same(await run(['acl', 'binding-rule', 'create', '-method', 'sso', '-bind-type', 'service', '-bind-name', '${value.team}']), {
    code: 0,
    text: 'ID:           ID\nAuthMethod:   sso\nDescription:  \nBindType:     service\nBindName:     ${value.team}\nSelector:     \n\n',
  })
  const login = ['login', '-method', 'sso', '-bearer-token-file', bearer, '-token-sink-file', sink]
  t.same(await run(login, ''), done(''))
  t.equal(statSync(sink).mode & 0o777, 0o600)
  const secret = readFileSync(sink, 'utf8')
  t.match(await run(['acl', 'token', 'read', '-self'], secret), { code: 0, text: 'Service Identities:\n   web (Datacenters: all)\n' })
  t.match(await run(['logout'], secret), { code: 0, text: /^Still open: a holder of the token may have a certificate of web/ })
  t.match(await run(['logout'], secret), failed('Error destroying token: Unexpected response code: 403 (ACL not found)'))
  t.same(await run(['acl', 'auth-method', 'delete', '-name', 'sso']), done('Auth method "sso" deleted successfully\n'))
})
