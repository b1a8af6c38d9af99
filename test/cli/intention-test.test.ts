/** `isthmus intention test` and `isthmus whatif`: cases with entries of their own, and against what an agent holds. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { boundaryLimits } from '../../src/mesh/explain/boundary-cases.ts'
import { setLimits } from '../support/limits.ts'
import { call } from '../support/processes.ts'
import { root } from '../support/test-tokens.ts'
import { agentWithHttp } from '../support/scenes/agent-parts.ts'
import { signingKey } from '../support/key-server.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { against, isthmus } from './harness.ts'

const dir = temporaryDirectory('cases')

const entries = `
entries:
  - Kind: service-defaults
    Name: api
    Protocol: http
  - Kind: service-router
    Name: api
    Routes:
      - Match: { HTTP: { PathPrefix: /v2/ } }
        Destination: { Service: api2, PrefixRewrite: / }
      - Match: { HTTP: { PathPrefix: /west } }
        Destination: { Service: api, Peer: west }
  - { Kind: service-defaults, Name: api2, Protocol: http }
  - Kind: exported-services
    Name: default
    Services: [{ Name: api, Consumers: [{ Peer: east }] }]
  - Kind: jwt-provider
    Name: idp
    Meta: { isthmus-any-audience: 'true' }
    JSONWebKeySet: { Local: { JWKS: e30= } }
  - Kind: service-intentions
    Name: api
    Sources:
      - Name: web
        Permissions:
          - { Action: deny, HTTP: { PathPrefix: /admin } }
          - { Action: allow, HTTP: { Methods: [GET] } }
          - { Action: allow, HTTP: { Methods: [PUT] }, JWT: { Providers: [{ Name: idp, VerifyClaims: [{ Path: [role], Value: writer }] }] } }
      - { Name: web, Peer: east, Action: allow }
      - { Name: '*', Action: deny }
  - Kind: service-intentions
    Name: api2
    Sources:
      - Name: '*'
        Permissions: [{ Action: allow, HTTP: { PathExact: /ping, Header: [{ Name: x-role, Exact: ops }] } }]
`

const passing = `
cases:
  - { source: web, destination: api, path: /x, expect: allow, rule: web => api, permission: 1, target: api, route: service-router/api }
  - { source: web, destination: api, path: /admin/x, expect: deny, permission: 0 }
  - { source: web, destination: api, method: post, expect: deny, rule: '' }
  - { source: web, destination: api, method: PUT, expect: deny }
  - { source: web, destination: api, method: PUT, claims: { idp: { role: writer } }, expect: allow, permission: 2 }
  - { source: other, destination: api, expect: deny, rule: '* => api' }
  - { source: web@east, destination: api, expect: allow, rule: 'peer:east/web => api' }
  - { source: web@north, destination: api, expect: unreachable }
  - { source: web@east, destination: api, path: /west/x, expect: unreachable }
  - { source: web, destination: api, path: /v2/ping, headers: { X-Role: ops }, expect: allow, target: api2, route: 'service-router/api[0]' }
  - { source: web, destination: api, path: /v2/ping, expect: deny }
  - { source: web, destination: api, path: /west, expect: unknown, target: api@west }
`

t.test('a case that depends on keys which only sidecars have is unknown', async t => {
  const remote = entries.replace('{ Local: { JWKS: e30= } }', '{ Remote: { URI: "https://login.example/keys" } }')
  const key = signingKey('a')
  const put = (claims: object, expect: string) =>
    `  - { source: web, destination: api, method: PUT, headers: { authorization: ${key.bearer(claims)} }, expect: ${expect} }\n`
  const cases = [put({ role: 'writer' }, 'deny'), put({ role: 'reader' }, 'deny'), put({ role: 'writer', exp: 1 }, 'deny')]
  t.same(await isthmus(['intention', 'test', '-'], { stdin: `default: deny\n${remote}${passing}${cases.join('')}` }), {
    code: 1,
    stdout: [
      'FAILED web -> api PUT /',
      '  outcome: expected deny, got unknown (allow if the signature of the token is valid, which only a sidecar can check; give the case claims instead)',
      '14 passed, 1 failed',
      '',
    ].join('\n'),
    stderr: '',
  })
})

t.test('cases with their own entries need no agent', async t => {
  const test = (text: string, ...more: string[]) =>
    isthmus(['intention', 'test', '-', ...more], { stdin: `default: deny\n${entries}${text}` })
  t.same(await test(passing), { code: 0, stdout: '12 passed, 0 failed\n', stderr: '' })
  const failing = `
cases:
  - { source: web, destination: api, path: /x, expect: deny }
  - { name: where it ends, source: web, destination: api, path: /v2/ping, headers: { x-role: ops }, target: api, rule: web => api, route: 'service-router/api[1]' }
  - { source: web, destination: api, expect: allow }
`
  t.same(await test(failing), {
    code: 1,
    stdout: [
      'FAILED web -> api GET /x',
      '  outcome: expected deny, got allow (api: allow (web => api, permission 1))',
      'FAILED where it ends',
      '  route: expected service-router/api[1], got service-router/api[0]',
      '  rule: expected web => api, got * => api2',
      '  target: expected api, got api2',
      '1 passed, 2 failed',
      '',
    ].join('\n'),
    stderr: '',
  })
  t.match(await test(failing, '--format', 'json'), { code: 1, stdout: /^\{"Passed":1,"Failed":\[\{"Case":"web -> api GET \/x"/ })
})

t.test('the example of docs/intentions.md comes true', async t => {
  const [, example = ''] = /```yaml\n([^]*?)```/.exec(readFileSync('docs/intentions.md', 'utf8'))!
  t.same(await isthmus(['intention', 'test', '-'], { stdin: example }), { code: 0, stdout: '4 passed, 0 failed\n', stderr: '' })
})

t.test('a file that says nothing is refused, and so is what it does not say right', async t => {
  for (const [text, error] of [
    ['cases: []', /cases: /],
    ['cases: [{ source: web }]', /cases\.0\.destination/],
    ['cases: [{ source: web, destination: api, expects: allow }]', /expects/],
    ['cases: [{ source: "@", destination: api }]', /is not a service/],
    ['cases: [{ source: web, destination: api, path: x }]', /cases\.0\.path: begins with a slash/],
    ['entries: [{ Kind: service-intentions, Name: api, Bogus: 1 }]\ncases: [{ source: web, destination: api }]', /entries\[0\]: [^]*Bogus/],
    ['- cases', /must contain a map/],
  ] as const) {
    const { code, stderr } = await isthmus(['intention', 'test', '-'], { stdin: text })
    t.equal(code, 1)
    t.match(stderr, error, text)
  }
})

t.test('against an agent: cases of what it holds, and what a change would change', async t => {
  const agent = await agentWithHttp({ defaultAction: 'deny' })
  t.teardown(() => agent.close())
  const cli = against(agent.url)
  const write = (entry: object) => cli(['config', 'write', '-'], JSON.stringify(entry))
  await write({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' })
  await write({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Action: 'allow' }] })
  const cases = (expect: string) =>
    `cases: [{ source: web, destination: api, path: /admin, expect: ${expect} }, { source: cron, destination: api, expect: deny }]`
  t.same(await cli(['intention', 'test', '-'], cases('allow')), { code: 0, stdout: '2 passed, 0 failed\n', stderr: '' })
  t.equal((await cli(['intention', 'test', '-'], cases('deny'))).code, 1)

  const Permissions = [
    { Action: 'deny', HTTP: { PathPrefix: '/admin' } },
    { Action: 'allow', HTTP: { PathPrefix: '/' } },
  ]
  const narrower = { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Permissions }] }
  const path = join(dir, 'narrower.json')
  writeFileSync(path, JSON.stringify(narrower))
  const { stdout, code } = await cli(['whatif', path])
  t.equal(code, 0)
  const calls = [...stdout.matchAll(/^(\S+ -> .*)\n {2}- (.*)\n {2}\+ (.*)$/gm)].map(match => match.slice(1))
  t.same(calls, [
    ['web -> api GET /admin', 'allow: api: allow (web => api)', 'deny: api: deny (web => api, permission 0)'],
    ['web -> api GET /adminx', 'allow: api: allow (web => api)', 'deny: api: deny (web => api, permission 0)'],
    ['web -> api GET /admin/x', 'allow: api: allow (web => api)', 'deny: api: deny (web => api, permission 0)'],
  ])
  t.match(stdout, /\n3 of \d+ tested calls would get a different result\n$/)

  const deletion = 'delete: [{ Kind: service-intentions, Name: api }]'
  t.match(await cli(['whatif', '-'], deletion), {
    stdout: /web -> api GET \/\n {2}- allow: .*\n {2}\+ deny: api: deny \(no intention matches; the default applies\)\n1 of /,
  })
  t.match(
    await cli(['whatif', '-'], JSON.stringify({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Action: 'allow' }] })),
    { stdout: /^0 of/ },
  )
  const odd = { ...narrower, Sources: [{ Name: 'web', Permissions: [{ Action: 'allow', HTTP: { PathRegex: '/a{3}(b|c)d[x-z]' } }] }] }
  t.match(
    (await cli(['whatif', '-'], JSON.stringify(odd))).stdout,
    /not tested: found no text that matches the regex \/a\{3\}\(b\|c\)d\[x-z\]/,
  )
  for (const [text, error] of [
    ['{}', /contains no change/],
    ['writes: []', /unknown key writes/],
    ['delete: [{ Kind: x, Name: y }]', /delete\[0\] must have/],
    ['write: [{ Kind: service-router, Name: "" }]', /write\[0\]/],
  ] as const) {
    const refused = await cli(['whatif', '-'], text)
    t.equal(refused.code, 1)
    t.match(refused.stderr, error)
  }
})

t.test('whatif finds a denial among many services, and fails if it cannot test everything', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const cli = against(agent.url)
  for (let i = 0; i < 500; i += 1) {
    const body = { Node: 'apps', Address: '127.0.0.1', Service: { Service: `s${i}` } }
    await call(agent.server.port, '/v1/catalog/register', { method: 'PUT', body, headers: { 'X-Consul-Token': root } })
  }
  const entry = (Name: string, source: string, Action: string) =>
    JSON.stringify({ Kind: 'service-intentions', Name, Sources: [{ Name: source, Action }] })
  await cli(['config', 'write', '-'], entry('*', '*', 'allow'))
  t.match(await cli(['whatif', '-'], entry('s99', 's7', 'deny')), { code: 0, stdout: /^s7 -> s99 GET .*\n1 of \d+ tested/s })
  t.match(await cli(['whatif', '-'], entry('*', '*', 'deny')), { code: 0, stdout: /\n500 of \d+ tested/ }, 'a denial on *')
  setLimits(t, boundaryLimits as { cases: number }, { cases: 10 })
  for (const format of ['pretty', 'json']) {
    const result = await cli(['whatif', '--format', format, '-'], entry('s99', 's499', 'deny'))
    t.match(result, { code: 1, stderr: /The result is incomplete/ }, format)
    t.notMatch(result.stdout, /^\[\]/, `${format} does not print an empty list`)
  }
})

t.test('whatif tests a partner only with its own paths, and with those of the wildcard that replaces them', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const cli = against(agent.url)
  const allowing = (Name: string, Peer: string, PathExact: string) => ({
    Name,
    Peer,
    Permissions: [{ Action: 'allow', HTTP: { PathExact } }],
  })
  const sources = Array.from({ length: 300 }, (_, at) => allowing('web', `c${at}`, `/c${at}`))
  const entry = (Sources: object[]) =>
    JSON.stringify({ Kind: 'service-intentions', Name: 'api', Sources: [...Sources, allowing('*', 'c0', '/all')] })
  const Services = [{ Name: 'api', Consumers: sources.map(({ Peer }) => ({ Peer })) }]
  await cli(['config', 'write', '-'], JSON.stringify({ Kind: 'exported-services', Name: 'default', Services }))
  await cli(['config', 'write', '-'], JSON.stringify({ Kind: 'service-defaults', Name: 'api', Protocol: 'http' }))
  t.match(await cli(['config', 'write', '-'], entry(sources)), { code: 0 }, 'the intentions are stored')
  const { code, stdout } = await cli(['whatif', '--format', 'json', '-'], entry(sources.slice(1)))
  t.equal(code, 0, 'the result is complete')
  const changed = (JSON.parse(stdout) as Record<string, string>[]).map(each => `${each['Source']} ${each['Request']}`)
  t.same(changed.filter(each => /\/(?:all|c0)$/.test(each)).sort(), ['web@c0 GET /all', 'web@c0 GET /c0'])
})

t.test('whatif fails if it finds no change and could not test a rule', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const Permissions = [{ Action: 'allow', HTTP: { PathRegex: '/(a|b){7}\\pL' } }]
  const entry = (rule: object) => JSON.stringify({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', ...rule }] })
  const cli = against(agent.url)
  await cli(['config', 'write', '-'], entry({ Action: 'deny' }))
  const result = await cli(['whatif', '--format', 'json', '-'], entry({ Permissions }))
  t.match(result, { code: 1, stderr: /not tested: found no text.*The result is incomplete/s })
  t.equal(result.stdout, '', 'no empty list is printed')
})
