// `why` and `whatif` for clients of gateways, compared with what the running gateway answers; and what a token sees of gateways in the web UI.
import t from 'tap'
import { viewsPath, type ViewsAnswer, type WhatIfAnswer } from '../../src/wire/views/ui-views.ts'
import { against } from '../cli/harness.ts'
import { freePorts } from '../support/free-ports.ts'
import { keySet, signingKey } from '../support/key-server.ts'
import { Mint } from '../support/mint.ts'
import { until } from '../support/processes.ts'
import { startShop } from '../ui/shop-scene.ts'
import { ask1, startScene } from './scene.ts'

interface Report {
  Verdict: string
  Code?: string
  Text: string
  Destination: string
  Steps: { Step: string; Text: string; Code?: string; Details?: string[] }[]
}

const Parents = [{ Name: 'edge' }]
const rule = (Value: string, Name: string, more = {}, match = {}) => ({
  Matches: [{ Path: { Match: 'prefix', Value }, ...match }],
  Services: [{ Name }],
  ...more,
})
const rewrite = (Path: string) => ({ Filters: { URLRewrite: { Path } } })
const shop = {
  Kind: 'http-route',
  Name: 'shop',
  Parents,
  Hostnames: ['shop.test'],
  Rules: [
    rule('/api', 'api', rewrite('/')),
    rule('/web', 'web', {}, { Method: 'POST', Headers: [{ Name: 'x-beta', Match: 'present' }] }),
    rule('/plain', 'web', {}, { Headers: [{ Name: 'x-forwarded-proto', Match: 'exact', Value: 'http' }] }),
    rule('/db', 'db'),
    rule('/rpc', 'rpc'),
    { ...rule('/both', ''), Services: [{ Name: 'api', Weight: 3, ...rewrite('/admin') }, { Name: 'web' }] },
  ],
}
const Permissions = [
  // The sidecar adds this header before it applies intentions.
  { Action: 'deny', HTTP: { PathPrefix: '/traced', Header: [{ Name: 'x-request-id', Present: true }] } },
  { Action: 'deny', HTTP: { PathPrefix: '/admin' } },
  { Action: 'allow', HTTP: { PathPrefix: '/' } },
]

const scene = await startScene(t)
const mint = new Mint()
const [port, secure] = (await freePorts(2)) as [number, number]
const { certPem, keyPem } = await mint.leaf(await mint.root('example'), { san: 'DNS:shop.test' })
const site = { Kind: 'inline-certificate', Name: 'site', Certificate: certPem, PrivateKey: keyPem }
const Listeners = [
  { Name: 'http', Port: port, Protocol: 'http', Hostname: '*.test' },
  {
    Name: 'https',
    Port: secure,
    Protocol: 'http',
    Hostname: '*.test',
    TLS: { Certificates: [{ Kind: 'inline-certificate', Name: 'site' }] },
  },
]
const edge = { Kind: 'api-gateway', Name: 'edge', Listeners }
await Promise.all([scene.app('api'), scene.app('web')])
for (const entry of [
  { Kind: 'service-defaults', Name: 'rpc', Protocol: 'http2' },
  site,
  edge,
  shop,
  { Kind: 'http-route', Name: 'rest', Parents, Rules: [rule('/', 'web')] },
  { Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'edge', Permissions }] },
])
  await scene.write(entry)
await scene.gateway('api-gateway')

const cli = against(scene.agent.url)
async function why(...words: string[]): Promise<Report> {
  const { stdout, stderr } = await cli(['why', 'edge', ...words, '--format', 'json'])
  return JSON.parse(stdout || JSON.stringify({ Text: stderr })) as Report
}

/** The command and the API must list the same calls of clients. */
async function whatif(write: object[], remove: object[] = []): Promise<string[]> {
  const lines = (calls: { Source: string; Destination: string; Request: string; Before: string; After: string }[]) =>
    calls
      .filter(each => each.Destination.includes('://') || each.Destination === 'billing')
      .map(
        each =>
          `${each.Source} ${each.Destination.replace(/:\d+/, '')} ${each.Request}: ${each.Before.split(':')[0]} ${each.After.split(':')[0]}`,
      )
  const { stdout, stderr } = await cli(['whatif', '-', '--format', 'json'], JSON.stringify({ write, delete: remove }))
  if (stdout === '') throw new Error(stderr)
  const byCommand = lines(JSON.parse(stdout) as never)
  const { Changed } = (await scene.api('POST', '/v1/isthmus/whatif', { Write: write, Delete: remove })).json as WhatIfAnswer
  const byApi = lines(Changed.map(each => ({ ...each, Before: each.Before.Verdict, After: each.After.Verdict })))
  const missed = byApi.filter(line => !byCommand.includes(line))
  if (missed.length > 0 || (byApi.length === 0) !== (byCommand.length === 0)) throw new Error(`they differ: ${missed.join('\n')}`)
  return byCommand
}

t.test('why predicts the status, the service and the path of each request', async t => {
  await until('the gateway serves', async () => (await ask1(port, 'shop.test', '/api/admin')).status === 403)
  const statuses: Record<string, number> = { 'no-route': 404, 'malformed-path': 400, 'denied-permission': 403, 'protocol-mismatch': 503 }
  const paths = ['/', '/api/items?a=1', '/apiary', '/api/admin', '/x/../api/admin', '/api../x', '/api/..;/x', '/web', '/plain', '/db']
  const requests = [
    ...['shop.test', 'SHOP.test.', 'a.test', 'other.example'].flatMap(host =>
      paths.map(path => ({ host, path, method: 'GET', headers: {} })),
    ),
    { host: 'shop.test', path: '/api/traced', method: 'GET', headers: {} },
    { host: 'shop.test', path: '/web', method: 'POST', headers: { 'x-beta': '1' } },
    { host: 'shop.test', path: '/plain', method: 'GET', headers: { 'x-forwarded-proto': 'https' } },
  ]
  const [said, got] = [[] as string[], [] as string[]]
  for (const { host, path, method, headers } of requests) {
    const query = new URLSearchParams({ source: 'edge', url: `http://${host}:${port}${path}`, method })
    for (const pair of Object.entries(headers)) query.append('header', pair.join(':'))
    const { Verdict, Code = '', Destination, Steps } = (await scene.api('GET', `/v1/isthmus/why?${query.toString()}`)).json as Report
    const sees = / as (\S+),/.exec(Steps.find(each => each.Step === 'upstream')?.Text ?? '')?.[1] ?? path.split('?')[0]
    said.push(`${host}${path} ${Verdict === 'allow' ? `${Destination} ${sees}` : statuses[Code]}`)
    const { status, seen } = await ask1(port, host, path, headers, method)
    got.push(`${host}${path} ${status === 200 ? `${seen.app} ${seen.url.split('?')[0]}` : status}`)
  }
  t.same(said, got)
  t.equal((await ask1(port, 'shop.test', '/rpc', { connection: 'upgrade', upgrade: 'websocket' })).status, 501)
  t.match(await why('http://shop.test/rpc', '--header', 'Upgrade: websocket'), { Verdict: 'unreachable', Text: /501$/ })
})

t.test('why names the listener, the certificate, and what keeps a rule from matching', async t => {
  const { stdout } = await cli(['why', 'edge', 'post', 'https://shop.test/web?secret=1'])
  t.match(stdout, /^POST https:\/\/shop.test\/web at edge\n.*the only listener for https.*certificate site, which is for shop.test/s)
  t.match(stdout, 'http-route/shop[1] (POST, prefix /web, header x-beta present): the header x-beta does not match')
  t.notMatch(stdout, 'secret')
  t.match(await why('https://a.test/'), { Verdict: 'allow', Code: 'certificate-mismatch' })
  t.match(await why(`http://shop.test:${secure}/`), { Code: 'no-listener', Text: /does not speak http$/ })
  t.match(await why('http://shop.test:1/'), { Code: 'no-listener' })
  t.match(await why('http://127.0.0.1/api', '--header', 'Host: shop.test'), { Verdict: 'allow', Destination: 'api' })
  t.match(await why('http://shop.test/both'), { Verdict: 'depends', Text: /api: deny, web: allow$/ })
  t.match(await why('ftp://shop.test/'), { Text: /url is not valid/ })
  t.match((await cli(['why', 'web', 'http://shop.test/'])).stdout, 'no ingress or API gateway web is registered')
  await scene.api('DELETE', '/v1/config/inline-certificate/site')
  t.match(await why('https://shop.test/api'), { Verdict: 'unreachable', Code: 'certificate-missing' })
  await scene.write(site)
})

t.test('whatif lists the requests of clients that begin or stop working', async t => {
  const has = (lines: string[], ...wanted: string[]) =>
    t.same(
      wanted.filter(each => !lines.includes(each)),
      [],
      wanted.join(),
    )
  t.same(await whatif([shop, edge, site]), [])
  has(await whatif([], [{ Kind: 'http-route', Name: 'rest' }]), 'edge http://any.test GET /: allow unreachable')
  has(await whatif([], [{ Kind: 'http-route', Name: 'shop' }]), 'edge https://shop.test GET /api/admin: deny allow')
  const withoutSite = await whatif(
    [],
    [site].map(({ Kind, Name }) => ({ Kind, Name })),
  )
  t.same(
    [...new Set(withoutSite.map(line => line.replace(/:\/\/.* /, ' ')))],
    ['edge https unreachable'],
    'without the certificate, only HTTPS requests change, and become unreachable',
  )
  has(await whatif([{ ...edge, Meta: { isthmus_redirect_to_https: '443' } }]), 'edge http://shop.test GET /api: allow unreachable')
  t.same(await whatif([{ ...shop, Name: 'a-younger-one', Rules: [rule('/api', 'web')] }]), [])
  const Sources = [{ Name: 'edge', Permissions: [{ Action: 'deny', HTTP: { PathExact: '/items' } }, ...Permissions] }]
  t.same(await whatif([{ Kind: 'service-intentions', Name: 'api', Sources }]), [
    'edge http://shop.test GET /api/items: allow deny',
    'edge https://shop.test GET /api/items: allow deny',
  ])
  has(await whatif([{ Kind: 'service-defaults', Name: 'db', Protocol: 'http' }]), 'edge http://shop.test GET /db: unreachable allow')
  const onlyGlobal = [
    { Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } },
    { Kind: 'service-defaults', Name: 'web' },
  ]
  has(await whatif(onlyGlobal), 'edge http://any.test GET /: allow unreachable')
  const ingress = { Kind: 'ingress-gateway', Name: 'in', Listeners: [{ Port: 1, Protocol: 'http', Services: [{ Name: '*' }] }] }
  has(await whatif([ingress]), 'in http://web.ingress.consul GET /: unreachable allow')
  const tcp = [
    { ...edge, Listeners: [...Listeners, { Name: 'tcp', Port: 1, Protocol: 'tcp' }] },
    { Kind: 'tcp-route', Name: 'db', Parents, Services: [{ Name: 'db' }] },
  ]
  t.same(await whatif(tcp), ['edge tcp://any-host GET /: unreachable allow'])

  await scene.api('PUT', '/v1/catalog/register', { Node: 'outside', Address: '127.0.0.9', Service: { Service: 'billing', Port: 1 } })
  await scene.write({ Kind: 'service-defaults', Name: 'billing', Protocol: 'http' })
  await scene.write({ Kind: 'http-route', Name: 'pay', Parents, Hostnames: ['pay.test'], Rules: [rule('/', 'billing')] })
  const exit = { Kind: 'terminating-gateway', Name: 'exit' }
  has(await whatif([{ ...exit, Services: [{ Name: '*' }] }]), 'edge http://pay.test GET /: unreachable allow')
  await scene.write({ ...exit, Services: [{ Name: 'billing' }, { Name: 'web' }] })
  const unlinked = await whatif([], [exit])
  has(unlinked, 'edge http://pay.test GET /: allow unreachable', 'any-other-service billing GET /: allow unreachable')
  t.notMatch(unlinked.join(), /shop|any\.test/, 'a service with a sidecar stays')
})

t.test('the tokens that a rule asks for count in both', async t => {
  const key = signingKey('one')
  await scene.write({
    Kind: 'jwt-provider',
    Name: 'login',
    Meta: { 'isthmus-any-audience': 'true' },
    JSONWebKeySet: { Local: { JWKS: btoa(keySet(key)) } },
  })
  const JWT = { Providers: [{ Name: 'login', VerifyClaims: [{ Path: ['role'], Value: 'admin' }] }] }
  const open = { Kind: 'http-route', Name: 'in', Parents, Hostnames: ['in.test'], Rules: [rule('/', 'web')] }
  const guarded = { ...open, Rules: [...open.Rules, rule('/admin', 'web', { Filters: { JWT } })] }
  await scene.write(open)
  const changed = await whatif([guarded])
  t.ok(changed.includes('edge http://in.test GET /admin: allow deny'))
  t.notMatch(changed.join(), 'a token of')
  await scene.write(guarded)
  await until('the rule applies', async () => (await ask1(port, 'in.test', '/admin')).status === 401)
  for (const path of ['/admin', '//admin', '/%zz']) {
    for (const authorization of ['none', key.bearer({ role: 'user' }), key.bearer({ role: 'admin' })]) {
      const { Verdict, Text } = await why(`http://in.test${path}`, '--header', `Authorization: ${authorization}`)
      const { status } = await ask1(port, 'in.test', path, { authorization })
      t.equal(Verdict === 'allow' ? 200 : Number(/the answer is (\d+)/.exec(Text)?.[1]), status, `${path} ${status}`)
    }
  }
})

t.test('routes need mesh:read, and a gateway service:read, in every view', async t => {
  const { agent, api, register, tokenWith } = await startShop()
  t.teardown(() => agent.close())
  await register('app-0', { Service: 'edge', Kind: 'api-gateway' })
  const exit = { Kind: 'terminating-gateway', Name: 'exit', Services: [{ Name: '*' }] }
  for (const entry of [site, edge, shop, exit]) await api('PUT', '/v1/config', entry)
  const view = async (key: string, token?: string) =>
    (await api<ViewsAnswer>('GET', `${viewsPath}?view=${encodeURIComponent(`:${key}`)}`, undefined, token)).views[key] as {
      value?: unknown
      error?: { status: number }
    }
  const keys = [
    'gateways',
    'gateway?name=edge',
    'gateway?name=exit',
    'topology?name=web',
    'topology?name=edge',
    'why?source=edge&url=https://shop.test/',
  ]
  const seenBy = async (token?: string) => JSON.stringify(await Promise.all(keys.map(async key => (await view(key, token)).value)))
  t.match(await seenBy(), /shop\.test.*ledger/)
  t.notMatch(await seenBy(), 'PRIVATE KEY')
  t.equal(await seenBy(''), '[[],null,null,null,null,null]')
  t.match((await view('topology?name=web')).value, {
    callers: [{ service: 'edge', gateway: 'api-gateway' }],
    exits: ['exit'],
  })

  const all = await tokenWith('all', 'service_prefix "" { policy = "read" intentions = "read" } node_prefix "" { policy = "read" }')
  t.notMatch(await seenBy(all.SecretID), /shop|"gateway":/)
  t.match((await view('gateway?name=edge', all.SecretID)).value, {
    hidesRoutes: true,
    listeners: [{ port }, { certificates: ['site'] }],
  })
  await t.rejects(api('GET', '/v1/isthmus/why?source=edge&destination=web', undefined, all.SecretID), /403 .*mesh:read/)
  const one = await tokenWith('one', 'service "web" { policy = "read" } mesh = "read"')
  t.notMatch(await seenBy(one.SecretID), /edge|"exit"/)
  const own = await tokenWith('own', 'service "exit" { policy = "read" } node_prefix "" { policy = "read" }')
  t.notMatch(await seenBy(own.SecretID), /edge|ledger/)
})
