// A write is validated against the discovery chains that callers get, and a stored chain that is too long stops no local call.
import t from 'tap'
import { longChainProblems } from '../../../../src/agent/operations/diagnostics/long-chains.ts'
import { commit, putRecord } from '../../../../src/agent/state/catalog/commit.ts'
import { readChain } from '../../../../src/agent/state/catalog/entries/chains.ts'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { managementAuthorizer } from '../../../../src/mesh/acl/authorizer.ts'
import { chainLimits } from '../../../../src/mesh/routing/discovery-chain-compiler.ts'
import { entryOf } from '../../../support/chain-entries.ts'
import { catalogScene } from '../../../support/scenes/catalog-scene.ts'

let scene: Awaited<ReturnType<typeof catalogScene>>
t.beforeEach(async () => {
  scene = await catalogScene()
  await write({ Kind: 'proxy-defaults', Name: 'global', Config: { protocol: 'http' } })
})
t.afterEach(() => scene.close())

const write = (body: object) => scene.configEntries.write(entryOf(body))
const group = (length: number, kind = 'Peer') => ({
  Kind: 'sameness-group',
  Name: 'shop',
  DefaultForFailover: true,
  IncludeLocal: true,
  Members: Array.from({ length }, (_, i) => ({ [kind]: `branch-office-${i}` })),
})
const router = (length: number) => ({
  Kind: 'service-router',
  Name: 'api',
  Routes: Array.from({ length }, (_, i) => ({ Match: { HTTP: { PathPrefix: `/${i}/` } }, Destination: { Service: `part-${i}` } })),
})
const isAccepted = (body: object) => write(body).catch(() => false)
const problems = () => longChainProblems({ tables: scene.tables, datacenter: 'dc1' }, managementAuthorizer)

function callersChain() {
  const request = { service: 'api', datacenter: 'dc1', trustDomain: 'aaaaaaaa-0000-0000-0000-000000000001.consul', localCaller: {} }
  const compiled = readChain(scene.tables, request).value
  if (!compiled.ok) throw new Error(compiled.problem)
  return compiled
}

t.test('a default group that makes a chain too long is refused, in any order of writes', async t => {
  const refusal = (entry: string) => new RegExp(`change of ${entry} .* chain "api" .* of sameness-group/shop; remove members`)
  await write(router(10))
  await t.rejects(write(group(1000)), refusal('sameness-group/shop'), 'the group is written last')
  await write(router(4))
  await write(group(1000))
  await t.rejects(write(router(10)), refusal('service-router/api'), 'the router is written last')
  for (let i = 4; i < 10; i += 1) await write({ Kind: 'service-resolver', Name: `part-${i}` })
  t.ok(await write(router(10)), 'the advised resolvers make room')
  const deletions = async () => {
    for (let i = 4; i < 10; i += 1) await scene.configEntries.delete('service-resolver', `part-${i}`)
  }
  await t.rejects(deletions(), refusal('service-resolver/part-\\d'), 'the resolvers are deleted last')
})

for (const kind of ['Peer', 'Partition'])
  t.test(`the largest accepted group of the kind ${kind} nearly fills the chain that callers get`, async t => {
    await write(router(40))
    let members = 50
    while (await isAccepted(group(members + 1, kind))) members += 1
    const { chain } = callersChain()
    const filled = JSON.stringify(chain).length / chainLimits.maxLength
    t.equal(Object.keys(chain.targets).length, 41 * (members + 1), 'each service fails over to each member')
    t.ok(filled > 0.95 && filled <= 1, `the chain has ${filled} of the maximum length`)
  })

t.test('a stored chain that is too long is served without the default group, is reported, and can be repaired in steps', async t => {
  await write(router(40))
  const ops = [putRecord(keys.configEntry('sameness-group', 'shop'), entryOf(group(250)))]
  await commit(scene.store, scene.tables, () => ({ result: true, ops }))
  t.equal(Object.keys(callersChain().chain.targets).length, 41, 'callers get the local targets')
  t.match(await problems(), [{ kind: 'failover-omitted', service: 'api', text: /sameness-group\/shop/ }], 'the problem names the group')
  t.ok(await write(group(249)), 'a member can leave')
  t.ok(
    await write({ Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [{ Peer: 'a' }] }] }),
    'exports change',
  )
  t.ok(await write(router(39)), 'a route can go')
  await t.rejects(write(group(250)), /remove members/, 'the chain cannot grow')
  await write(group(20))
  t.equal(Object.keys(callersChain().chain.targets).length, 40 * 21, 'the failover returns')
  t.same(await problems(), [], 'the problem has ended')
})

t.test('a resolver that only TCP upstreams reach is validated, too', async t => {
  await write({ Kind: 'service-splitter', Name: 'api', Splits: [{ Weight: 100, Service: 'next' }] })
  const resolver = { Kind: 'service-resolver', Name: 'api', Redirect: { Service: 'old', ServiceSubset: 'v1' } }
  await t.rejects(write(resolver), /does not have a subset named "v1"; correct or delete service-resolver\/api/)
})
