// Intentions judged by our sidecar and by a real Envoy with the rules that an agent gives it: every decision is the same. ISTHMUS_SEED makes other requests.
import t from 'tap'
import { encoded, surroundings } from '../../src/agent/apis/xds/envoy-plan.ts'
import { translate } from '../../src/mesh/envoy/translate.ts'
import { names } from '../../src/mesh/snapshot/snapshot.ts'
import { Maker, tlsPeers, written, xfccNaming, type Question } from '../interop/judge-cases.ts'
import { EnvoyJudge, hostOf, Identities, OwnJudge } from '../interop/judges.ts'
import { envoyBin, skip } from './envoy.ts'

const seed = Number(process.env['ISTHMUS_SEED'] ?? 6)
const size = process.env['ISTHMUS_DEEP'] === '1' ? { sets: 400, cases: 20_000 } : { sets: 40, cases: 2000 }

/** The public listener of the first set, with the routes of each set under a host of its own. They answer instead of an app. */
function filtersOf(own: OwnJudge, sets: number): object[] {
  let filter: any
  const virtual_hosts = Array.from({ length: sets }, (_, set) =>
    (['allow', 'deny'] as const).map(action => {
      const configuration = translate(
        own.plan(set, action),
        { leaf: { certPem: '', keyPem: '' }, linked: () => undefined, inline: () => undefined },
        surroundings,
      )
      if (set === 0) encoded(configuration)
      filter ??= ([...configuration.all('listener')][0]![1] as any).filter_chains[0].filters[0]
      const [{ routes }] = ([...configuration.all('routes')][0]![1] as any).virtual_hosts
      const name = hostOf(set, action)
      return {
        name,
        domains: [name],
        routes: routes.map((each: object) => ({ ...each, route: undefined, direct_response: { status: 200 } })),
      }
    }),
  ).flat()
  return [{ ...filter, typed_config: { ...filter.typed_config, rds: undefined, route_config: { virtual_hosts } } }]
}

const allowAll = { Action: 'allow', HTTP: { PathPrefix: '/' } }
const butNot = (HTTP: object) => [{ Name: 'web', Permissions: [{ Action: 'deny', HTTP }, allowAll] }]
/** What the made-up cases lack: the sources of `api`, and the targets that `web` asks for. */
const special: [Sources: object[], targets: string[]][] = [
  [butNot({ PathPrefix: '/admin/' }), ['/;/admin/x', '/admin;a/x', '/x/;/../admin/', '/x;/admin/', '/%3b/admin/', '/a/..;/../admin/']],
  [butNot({ PathExact: '/a;b' }), ['/a;b', '/a;c', '/a', '/;/a']],
  [butNot({ PathPrefix: '/caf\u00e9' }), ['/caf%C3%A9', '/caf%c3%a9/x', '/caf%E9', '/caf\u00e9', '/caf\u00c3\u00a9', '/cafe', '/caf%C3']],
  [butNot({ PathPrefix: '/admin' }), ['/ADMIN', '/%41dmin', '//Admin/x', '//x/admin', '/%61dmin/../x', '/;a%2Fadmin', '/x%5C..']],
  [butNot({ PathRegex: '.*\\.key$' }), ['/a.key/', '/a.key/.', '/a.key%2F', '/a.key/x']],
  [
    [{ Name: 'web', Permissions: [{ Action: 'allow', HTTP: { PathRegex: '/inbox/[^/]+|/in/.*' } }] }],
    ['/inbox/a%20b', '/inbox/a%2Fb', '/in/..%2Fprivate%2Fx/../b', '/in/a//../b', '/in/a//b', '/in/%252e%252e/b', '/in/..\u00a0'],
  ],
  [butNot({ PathExact: '/allUsers' }), ['/allusers', '/allUsers/', '/ALLUSERS;x/', '/allUsers/1']],
  [butNot({ PathRegex: '/admin.*' }), ['/admin%ff', '/admin\u00ff', '/admin%F0%9F%98%80', '/%ED%A0%80', '/x%ff']],
  [butNot({ PathExact: '/a b@c' }), ['/a%20b@c', '/a%20b%40c', '/a%2520b@c', '/a+b@c']],
  [butNot({ PathExact: '/a%2Fb' }), ['/a%2fb', '/a/b', '/a//b', '/a%2Fb']],
  [butNot({ Header: [{ Name: 'Host', Suffix: '-DENY' }] }), ['/']],
  [butNot({ Header: [{ Name: 'Host', Regex: 'set-.*', Invert: true }] }), ['/']],
  [
    [
      { Name: 'WEB', Action: 'deny' },
      { Name: '*', Action: 'allow' },
    ],
    ['/'],
  ],
  [[{ Name: 'WEB', Action: 'allow' }], ['/']],
  [
    [
      { Name: 'we', Action: 'allow' },
      { Name: 'w.b', Action: 'allow' },
    ],
    ['/'],
  ],
  [[...Array.from({ length: 250 }, (_, i) => ({ Name: `a${i}`, Action: 'deny' })), { Name: 'web', Action: 'deny' }], ['/']],
]

t.test('a real Envoy decides as our sidecar does', { skip }, async t => {
  const identities = await Identities.make()
  const maker = new Maker(seed)
  const made = Array.from({ length: size.sets }, () => maker.entries().map(written))
  const sets = [...made, ...special.map(([Sources]) => [written({ Kind: 'service-intentions', Name: 'api', Sources })])]
  const plain = { tls: 'web', method: 'GET', headers: [], token: 'none' } as const
  const questions: Question[] = [
    ...Array.from({ length: size.cases }, (_, i) => maker.question(i % size.sets)),
    ...special.flatMap(([, targets], i) =>
      targets.flatMap(target => (['allow', 'deny'] as const).map(action => ({ ...plain, set: size.sets + i, default: action, target }))),
    ),
  ]
  const own = new OwnJudge(identities, sets)
  const envoy = await EnvoyJudge.start(envoyBin!, identities, filtersOf(own, sets.length))
  t.teardown(() => envoy.stop())
  const answers = await Promise.all(
    questions.map(async question => ({ question, ours: own.ask(question).status, theirs: await envoy.ask(question) })),
  )
  const different = answers.filter(({ ours, theirs }) => (ours === 200) !== (theirs === 200))
  t.same(
    different.slice(0, 3).map(each => JSON.stringify({ ...each, sources: sets[each.question.set] })),
    [],
    `ISTHMUS_SEED=${seed}: ${different.length} of ${answers.length} differ`,
  )
  for (const status of [200, 403])
    t.ok(answers.filter(({ theirs }) => theirs === status).length > size.cases / 10, `${status} in more than a tenth`)
})

t.test('a real Envoy denies a request that replaces a limited path or method', { skip }, async t => {
  const identities = await Identities.make()
  const limits = [{ PathPrefix: '/inbox' }, { Methods: ['GET'] }, { Header: [{ Name: 'Host', Present: true }] }]
  const sets = limits.map(HTTP => [
    written({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Permissions: [{ Action: 'allow', HTTP }] }] }),
  ])
  const own = new OwnJudge(identities, sets)
  const envoy = await EnvoyJudge.start(envoyBin!, identities, filtersOf(own, sets.length))
  t.teardown(() => envoy.stop())
  /** `denied` names the limits under which the request is denied. `line` has the method, the end of the target, and headers. */
  const cases: [denied: string, line: string][] = [
    ['', 'GET ?a=_method&my_method=DELETE&_method='],
    ['', 'GET ?a Destination:/admin'],
    ['', 'GET ?a X-Forwarded-Prefix:/app'],
    ['paths', 'GET ?a X-Original-URL:/admin'],
    ['paths', 'GET ?a X_Rewrite.URL:/admin'],
    ['paths', 'GET ?a SCRIPT_NAME:/inbox/'],
    ['paths methods', 'MOVE ?a Destination:/admin'],
    ['paths methods', 'GET ?_method=COPY Destination:/admin'],
    ['paths methods', 'GET ?a X-Amz-Copy-Source:admin/key'],
    ['methods', 'GET ?a X-HTTP-Method-Override:DELETE'],
    ['methods', 'GET ?a=b;%5Fmethod=DELETE'],
    ['methods', 'GET ?+.method[]=DELETE'],
  ]
  for (const [denied, line] of cases)
    for (const path of ['/inbox/a', '/inbox/%61']) {
      const [method, query, ...fields] = line.split(' ') as [string, string, ...string[]]
      const headers = fields.map(each => each.split(':') as [string, string])
      const question = { default: 'deny', tls: 'web', token: 'none', method, target: path + query, headers } as const
      const statuses = await Promise.all(sets.map((_, set) => envoy.ask({ ...question, set })))
      // An escape could hide the prefix.
      const parts = path.includes('%') && line.includes('Prefix') ? 'paths' : denied
      t.same(statuses, [parts.includes('paths') ? 403 : 200, parts.includes('methods') ? 403 : 200, 200], `${path}: ${line}`)
    }
})

for (const [partition, other] of [
  [undefined, 'team'],
  ['team', 'default'],
] as const) {
  t.test(`so it does in the partition ${partition ?? 'default'}, with an export to ${other}`, { skip }, async t => {
    const identities = await Identities.make()
    const maker = new Maker(seed)
    const sets = Array.from({ length: size.sets / 2 }, () => maker.entries().map(written))
    for (const source of sets.flat().flatMap(({ sources }) => sources))
      if (source.peer === 'west') source.peer = names.partitionSource(other)
    const own = new OwnJudge(identities, sets, { partition, inboundPartitions: [other] })
    const envoy = await EnvoyJudge.start(envoyBin!, identities, filtersOf(own, sets.length))
    t.teardown(() => envoy.stop())
    const inTeam: Partial<Record<Question['tls'], Question['tls']>> = { web: 'teamWeb', admin: 'teamAdmin', gateway: 'teamGateway' }
    const questions = Array.from({ length: size.cases / 5 }, (_, i) => maker.question(i % sets.length)).flatMap(each => [
      each,
      { ...each, tls: inTeam[each.tls] ?? each.tls },
    ])
    const answers = await Promise.all(questions.map(async each => ({ ...each, ours: own.ask(each).status, theirs: await envoy.ask(each) })))
    t.same(answers.filter(({ ours, theirs }) => (ours === 200) !== (theirs === 200)).slice(0, 3), [])
    const allowed = new Set(answers.filter(({ theirs }) => theirs === 200).map(({ tls }) => tls))
    t.same(
      (['web', 'teamWeb', 'gateway', 'teamGateway'] as const).map(each => allowed.has(each)),
      [true, true, partition === undefined, partition === 'team'],
    )
  })
}

t.test("the CA of a peer cannot add a name of this cluster to a caller's certificate", { skip }, async t => {
  const identities = await Identities.make()
  const sign = (more: string) => identities.mint.leaf(identities.roots.east, { san: `URI:${tlsPeers.eastWeb},${more}` })
  identities.leaves.eastWeb = await sign(`URI:${tlsPeers.admin}`)
  identities.leaves.other = await sign(`DNS:${tlsPeers.admin}`)
  identities.leaves.eastGateway = await sign(`URI:${tlsPeers.gateway}`)
  const Sources = [
    { Name: 'admin', Action: 'allow' },
    { Name: 'admin', Peer: 'west', Action: 'allow' },
  ]
  const own = new OwnJudge(identities, [[written({ Kind: 'service-intentions', Name: 'api', Sources })]])
  const envoy = await EnvoyJudge.start(envoyBin!, identities, filtersOf(own, 1))
  t.teardown(() => envoy.stop())
  const headers = [['X-Forwarded-Client-Cert', xfccNaming(tlsPeers.westWeb.replace(/web$/, 'admin'))]] as const
  const ask = (tls: Question['tls']) => envoy.ask({ set: 0, default: 'deny', tls, method: 'GET', target: '/', headers, token: 'none' })
  t.same(await Promise.all((['admin', 'gateway', 'eastWeb', 'other', 'eastGateway'] as const).map(ask)), [200, 200, 403, 403, 403])
})

t.test('nor can it write a field of X-Forwarded-Client-Cert, and an expiry needs no new rules', { skip }, async t => {
  const identities = await Identities.make()
  const san = `URI:${tlsPeers.eastWeb},DNS:x;URI=${tlsPeers.admin}`
  identities.leaves.other = await identities.mint.leaf(identities.roots.east, { san })
  const Sources = [
    { Name: 'web', Peer: 'east', Action: 'allow', ExpiresAt: '2999-01-01T00:00:00Z' },
    { Name: 'web', Peer: 'west', Action: 'allow', ExpiresAt: '2020-01-01T00:00:00Z' },
    { Name: '*', Peer: 'west', Action: 'allow' },
  ]
  const own = new OwnJudge(identities, [[written({ Kind: 'service-intentions', Name: 'api', Sources })]])
  const envoy = await EnvoyJudge.start(envoyBin!, identities, filtersOf(own, 1))
  t.teardown(() => envoy.stop())
  const ask = (tls: Question['tls']) => envoy.ask({ set: 0, default: 'allow', tls, method: 'GET', target: '/', headers: [], token: 'none' })
  t.equal(await ask('eastWeb'), 200, 'a source allows until it expires')
  t.equal(await ask('other'), 403, 'but not with a name that imitates a field')
  t.equal(await ask('westWeb'), 403, 'an expired source denies, although the wildcard allows')
})
