// What a token sees, over random policies and every route, is what a plain reading of its rules allows, made of what the management token sees.
import t from 'tap'
import { routes } from '../../../../src/agent/apis/http/routes.ts'
import { clientOnlyId } from '../../../../src/mesh/catalog/client-only.ts'
import { internalApi } from '../../../../src/wire/proxies/internal-api.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import * as fc from '../../../support/fast-check.ts'
import { isAllowed, textOf, type Rule } from '../../../support/slow-rules.ts'
import { root, withTokens } from '../../../support/test-tokens.ts'
import { visibleCases } from './visible-cases.ts'
import { visibleScene } from './visible-scene.ts'

const runs = process.env['ISTHMUS_DEEP'] === '1' ? 400 : 6
t.setTimeout(process.env['ISTHMUS_DEEP'] === '1' ? 1_700_000 : 300_000)

/** They have tests of their own, never end, or are about waiting. */
const elsewhere = [
  'GET /v1/isthmus/audit',
  'GET /v1/agent/monitor',
  'GET /v1/agent/metrics/stream',
  'GET /v1/internal/isthmus/snapshot/:proxy',
  'PUT /v1/internal/isthmus/serving/:proxy',
  'PUT /v1/internal/isthmus/names/:proxy',
  'PUT /v1/internal/isthmus/traffic/:proxy',
  'GET /v1/isthmus/traffic',
  'GET /v1/isthmus/suggestions',
  'GET /v1/isthmus/scrape-targets',
  'PUT /v1/internal/isthmus/tap/:proxy',
  'GET /v1/isthmus/tap',
  'PUT /v1/internal/isthmus/proxy-node/:node',
  'PUT /v1/internal/isthmus/confirm/:ask/:process/:proxy',
  'PUT /v1/internal/isthmus/app-removal',
  'POST /v1/isthmus/offboard',
  'POST /v1/isthmus/evict',
  // Either end of an intention may read it.
  'GET /v1/connect/intentions',
  'GET /v1/connect/intentions/exact',
  'GET /v1/connect/intentions/*',
  'PUT /v1/connect/intentions/*',
  'DELETE /v1/connect/intentions/*',
]

t.test('there is a request for every route that needs something', t => {
  const asked = new Set([...visibleCases.map(({ method = 'GET', route }) => `${method} ${route}`), ...elsewhere])
  const missing = routes.filter(each => each.needs.kind !== 'nothing' && !/\/acl\/|\/agent\/token\//.test(each.path))
  t.same(
    missing.map(({ method, path }) => `${method} ${path}`).filter(each => !asked.has(each)),
    [],
  )
  t.end()
})

const names: Record<string, string[]> = {
  service: ['', 'w', 'web', 'web-sidecar-proxy', 'db', 'app', 'gate', 'consul', 'new', 'we'],
  node: ['', 'n', 'n1', 'n2', 'alpha', 'none'],
  agent: ['', 'alpha'],
  key: ['', 'a', 'a/', 'a/x', 'a/n', 'a/none'],
  session: ['', 'n1', 'n2'],
  query: ['', 'web', 'web-q'],
  event: ['', 'web', 'deploy'],
}
const level = fc.constantFrom('read' as const, 'write' as const, 'deny' as const)
const named = fc.constantFrom(...Object.keys(names)).chain(resource =>
  fc.record({
    resource: fc.constant(resource),
    name: fc.constantFrom(...names[resource]!),
    prefix: fc.boolean(),
    level,
    ...(resource === 'service' && { intentions: fc.option(level, { nil: undefined }) }),
  }),
)
const plain = fc.record({ resource: fc.constantFrom('acl', 'keyring', 'mesh', 'operator', 'peering'), level })
const policy: fc.Arbitrary<Rule[]> = fc.uniqueArray(fc.oneof({ weight: 4, arbitrary: named }, { weight: 1, arbitrary: plain }), {
  maxLength: 14,
  selector: (each: Rule) => `${each.resource}/${each.prefix ?? ''}/${each.name ?? ''}`,
})

t.test('a token sees what its rules allow, and nothing else', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const tokens = withTokens(agent)
  const { fill, ask } = await visibleScene(agent, root)
  let asked = 0
  await fc.assert(
    fc.asyncProperty(policy, async rules => {
      const allowed = (questions: readonly string[]) => questions.every(each => isAllowed(rules, each))
      for (const each of visibleCases) {
        await fill()
        await tokens.set('t', textOf(rules))
        const { needs = [], rows } = each
        const whole = rows && (await ask(each, root))
        const answer = await ask(each, 't')
        const where = `${each.method ?? 'GET'} ${each.path ?? each.route} with\n${textOf(rules)}`
        asked += 1
        if ((answer.status === 403) === allowed(needs)) throw new Error(`${answer.status} ${answer.text.slice(0, 200)} for ${where}`)
        if (answer.status === 403 || !rows) continue
        const seen = (json: unknown) => (json === undefined ? [] : rows(json as never))
        const [expected, got] = [seen(whole!.json).filter(([, needed]) => allowed(needed)), seen(answer.json)].map(list =>
          JSON.stringify(list.map(([row]) => row).sort()),
        )
        if (expected !== got) throw new Error(`${got} instead of ${expected} for ${where}`)
      }
    }),
    { numRuns: runs },
  )
  t.ok(asked >= runs * visibleCases.length, `${asked} requests`)
})

t.test("shares also need the permissions for the service's intentions", async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const tokens = withTokens(agent)
  const { ask } = await visibleScene(agent, root)
  await agent.parts.peerings.generateToken({ peerName: 'north' })
  await tokens.set('mesh', 'mesh = "write"')
  await tokens.set('both', 'mesh = "write"\nservice "db" { policy = "read"\nintentions = "write" }')
  const route = '/v1/isthmus/shares'
  const change = async (method: string, token: string) =>
    (await ask({ method, route, body: { Services: ['db'], Callers: ['billing@north'] } }, token)).status
  const isListed = async (token: string) => (await ask({ route }, token)).text.includes('billing')
  t.same(await change('PUT', 'mesh'), 403, 'mesh:write alone may not share')
  t.same(await isListed(root), false, 'the refused share is not stored')
  t.same(await change('PUT', 'both'), 200, 'a token with both permissions may share')
  t.same(await change('DELETE', 'mesh'), 403, 'mesh:write alone may not unshare')
  t.same(await isListed('mesh'), false, 'it does not see the caller')
  t.same(await isListed('both'), true, 'a token with both permissions sees the caller')
  t.same(await change('DELETE', 'both'), 200, 'a token with both permissions may unshare')
  t.same(await isListed(root), false, 'the share is gone')
})

t.test('offboarding, eviction and confirmation need each of their permissions, and a report hides what the token cannot read', async t => {
  const agent = await agentWithHttp()
  t.teardown(() => agent.close())
  const tokens = withTokens(agent)
  const { ask } = await visibleScene(agent, root)
  await agent.parts.peerings.generateToken({ peerName: 'north' })
  await ask({ method: 'PUT', route: '/v1/isthmus/shares', body: { Services: ['db', 'web'], Callers: ['billing@north'] } }, root)
  const withRules = async (rules: string[], method: string, route: string, body: object) => {
    await tokens.set('asking', rules.join('\n'))
    return ask({ method, route, body }, 'asking')
  }
  const intentions = (name: string) => `service "${name}" { policy = "read"\nintentions = "write" }`
  const unshared = await withRules(['mesh = "write"', intentions('db')], 'DELETE', '/v1/isthmus/shares', { Services: ['db'] })
  t.match(unshared, { status: 200, text: /"Access"/ })
  t.notMatch(unshared.text, /\bweb\b/, 'the other share of the peer is not named')
  const requests: [rules: string[], method: string, route: string, body: object][] = [
    [['peering = "write"', 'mesh = "write"', intentions('web')], 'POST', '/v1/isthmus/offboard', { Peer: 'north' }],
    [['acl = "write"', 'operator = "write"'], 'POST', '/v1/isthmus/evict', { Name: 'nobody' }],
    [['service "web" { policy = "write" }'], 'PUT', '/v1/internal/isthmus/confirm/a/b/c', {}],
    [['service "web" { policy = "write" }'], 'PUT', internalApi.names(clientOnlyId('web')), {}],
  ]
  for (const [rules, ...request] of requests) {
    for (const rule of rules)
      t.equal(
        (
          await withRules(
            rules.filter(each => each !== rule),
            ...request,
          )
        ).status,
        403,
        `without ${rule}`,
      )
    t.not((await withRules(rules, ...request)).status, 403, request[1])
  }
})
