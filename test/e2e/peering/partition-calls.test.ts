// Team B calls a service that team A exports: through real sidecars and gateways, with the commands that `why` names.
import t from 'tap'
import { against } from '../../cli/harness.ts'
import { freePorts } from '../../support/free-ports.ts'
import { call, until } from '../../support/processes.ts'
import { rootToken, teamScene } from '../../support/scenes/team-scene.ts'

const scene = await teamScene()
t.teardown(() => scene.close())
const { a, b } = scene
const run = against(scene.agent.url)
const cli = (token: string, line: string) => run([...line.split(' '), '--token', token])

const [direct, local, remote, own, redirected, routed, edge] = (await freePorts(7)) as [number, ...number[]]
const ways = [direct, local!, remote!, redirected!, routed!, edge!]
const get = async (port: number, path = '/') => {
  const { status, text } = await call(port, path, { timeoutMs: 2000, headers: { Host: 'shop.example' } })
  return status === 200 ? text : status
}
const reach = (expected: (string | number)[], ports = ways, path = '/') =>
  Promise.all(
    ports.map((port, i) =>
      until(`way ${i} gives ${expected.join(' or ')}`, async () => expected.includes(await get(port, path).catch(() => 'closed'))),
    ),
  )
const why = async (token: string, query: string) =>
  (await scene.ask(token, 'GET', `/v1/isthmus/why?${query}`)).json as Record<string, unknown>
const toApi = 'partition=team-b&source=web&destination=team-a/default/api'

for (const team of [a, b]) await team.write({ Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
for (const Name of ['by-local', 'by-remote', 'alias'])
  await b.write({ Kind: 'service-resolver', Name, Redirect: { Service: 'api', Partition: 'team-a' } })
await b.write({ Kind: 'service-router', Name: 'front', Routes: [{ Destination: { Service: 'api', Partition: 'team-a' } }] })
const Services = [{ Name: 'api', Partition: 'team-a', Hosts: ['shop.example'] }]
await b.write({ Kind: 'ingress-gateway', Name: 'edge', Listeners: [{ Port: edge, Protocol: 'http', Services }] })
await Promise.all([
  a.service('api'),
  a.service('next'),
  b.service('api'),
  b.service('web', [
    { DestinationName: 'api', DestinationPartition: 'team-a', LocalBindPort: direct },
    { DestinationName: 'by-local', LocalBindPort: local, MeshGateway: { Mode: 'local' } },
    { DestinationName: 'by-remote', LocalBindPort: remote, MeshGateway: { Mode: 'remote' } },
    { DestinationName: 'api', DestinationPartition: 'team-b', LocalBindPort: own },
    { DestinationName: 'alias', LocalBindPort: redirected },
    { DestinationName: 'front', LocalBindPort: routed },
  ]),
  a.gateway(),
  b.gateway(),
  b.ingress(),
])
for (const team of [a, b]) await team.write({ Kind: 'service-intentions', Name: '*', Sources: [{ Name: '*', Action: 'allow' }] })

await t.test('a service that is not exported cannot be called, nor told from one that does not exist', async t => {
  await reach(['api of team-b'], [own!])
  await reach(['closed', 503])
  const asked = ['team-a/default/api', 'team-a/default/xyz', 'team-z/default/api'].map(name =>
    why(b.token, `source=web&destination=${name}`),
  )
  const steps = (await Promise.all(asked)).map(each =>
    JSON.stringify((each['Steps'] as unknown[]).slice(2))
      .replaceAll('xyz', 'api')
      .replaceAll('team-z', 'team-a'),
  )
  t.same(steps, [steps[0], steps[0], steps[0]])
  const next = 'export it: isthmus services export --name api --consumer-partitions team-b --partition team-a'
  t.match(await why(rootToken, toApi), { Verdict: 'unreachable', Code: 'not-exported', Next: next })
  t.match(await cli(a.token, next.split('isthmus ')[1]!), { code: 0 })
})

await t.test('an exported one denies the caller until an intention names its partition', async t => {
  await reach([403])
  const next = 'allow it: isthmus intention create --replace team-b/default/web team-a/default/api'
  t.match(await why(rootToken, toApi), { Verdict: 'deny', Code: 'denied-by-default', Next: next })
  t.match(await why(a.token, 'source=team-b/default/web&destination=api'), { Verdict: 'deny', Next: next })
  t.match(await cli(a.token, 'intention check team-b/default/web api'), { code: 1, stdout: 'Denied\n' })
  t.match(await cli(b.token, next.split('isthmus ')[1]!), { code: 1, stderr: 'lacks permission in partition "team-a"' })
  t.match(await cli(a.token, next.split('isthmus ')[1]!), { code: 0 })
  t.match(await cli(a.token, 'intention create team-b/default/edge api'), { code: 0 })
  await reach(['api of team-a'])
  t.match(await cli(a.token, 'intention check team-b/default/web api'), { code: 0, stdout: 'Allowed\n' })
  t.match(await cli(a.token, 'intention match api'), {
    stdout: 'team-b/default/edge => api (allow)\nteam-b/default/web => api (allow)\n* => * (allow)\n',
  })
})

await t.test('why shows the intentions of the other partition only to a token that may read them', async t => {
  for (const name of ['team-a/default/api', 'by-local', 'by-remote', 'front']) {
    const query = `partition=team-b&source=web&destination=${name}`
    t.match(await why(rootToken, query), { Verdict: 'allow', Text: 'partition:team-b/web => api allows it' }, name)
    const steps = (await why(rootToken, query))['Steps'] as { Step: string }[]
    t.equal(
      steps.some(({ Step }) => Step === 'gateway'),
      name.startsWith('by-'),
      name,
    )
    const told = await why(b.token, query)
    t.match(told, { Verdict: 'unknown', Next: 'isthmus why --partition team-a team-b/default/web api GET /' }, name)
    t.notMatch(JSON.stringify(told), /service-intentions|exported-services/, name)
  }
  t.match(await why(rootToken, `partition=team-b&source=edge&url=http://shop.example:${edge}/`), {
    Verdict: 'allow',
    Destination: 'team-a/default/api',
  })
  t.match(await cli(rootToken, 'why --partition team-b web team-a/default/api --live'), { code: 0, stdout: 'same result as above' })
})

await t.test('callers follow the router of the exporter, to a service that is not exported by itself', async t => {
  const Routes = [{ Match: { HTTP: { PathPrefix: '/next' } }, Destination: { Service: 'next' } }]
  await a.write({ Kind: 'service-router', Name: 'api', Routes })
  await a.write({ Kind: 'service-intentions', Name: 'next', Sources: [{ Name: '*', Partition: 'team-b', Action: 'allow' }] })
  const following = ways.filter(port => port !== routed)
  await reach(['next of team-a'], following, '/next')
  t.equal(await get(routed!, '/next'), 'api of team-a', 'a route of the caller leads to the resolver')
  t.match(await why(rootToken, `${toApi}&path=/next`), { Verdict: 'allow', Text: 'partition:team-b/* => next allows it' })
})

await t.test('whatif shows that the end of the export cuts the calls, and so it does', async t => {
  const Write = [{ Kind: 'exported-services', Name: 'team-a', Services: [] }]
  const { Changed } = (await a.ask('POST', '/v1/isthmus/whatif', { Write })).json as { Changed: { Source: string; Destination: string }[] }
  t.match(
    Changed.find(each => each.Source === 'team-b/default/web' && each.Destination === 'api'),
    { Before: { Verdict: 'allow' }, After: { Verdict: 'unreachable' } },
  )
  await a.exports({})
  await reach(['closed', 503])
  t.equal(await get(own!), 'api of team-b')
})
