// What a redirect to a peer keeps, and which splits inherit the weight of one that cannot serve.
import t from 'tap'
import { compileRouting, type ResolverPlan, type SplitterPlan } from '../../../src/mesh/routing/routing.ts'
import { unknownPeerNotes } from '../../../src/mesh/validation/unknown-peer-notes.ts'
import { chainOf, entryOf } from '../../support/chain-entries.ts'
import { EntrySet } from '../../../src/mesh/validation/entry-set.ts'
import { compileChain } from '../../../src/mesh/routing/discovery-chain-compiler.ts'

const http = { Kind: 'proxy-defaults', Config: { protocol: 'http' } }
const resolver = (Name: string, fields: object) => ({ Kind: 'service-resolver', Name, ...fields })
const failover = (Name: string, ...Targets: object[]) => resolver(Name, { Failover: { '*': { Targets } } })
const splitter = (Name: string, ...Splits: object[]) => ({ Kind: 'service-splitter', Name, Splits })
const toWest = { Service: 'api', Peer: 'west' }

function compile(service: string, ...entries: object[]) {
  const chain = chainOf(service, 'east', 'aaaaaaaa-0000-0000-0000-000000000001.consul', [http, ...entries])
  const nameOf = (id: string) => {
    const { service: name, serviceSubset, peer } = chain.targets[id]!
    return `${serviceSubset ? `${serviceSubset}.` : ''}${name}${peer ? `@${peer}` : ''}`
  }
  const { routes } = compileRouting(chain, [])
  return { chain, routes, targetsOf: ({ targets }: ResolverPlan) => targets.map(nameOf) }
}

/** Returns the targets of the first route, in order of preference. */
function targets(service: string, ...entries: object[]): string[] {
  const { routes, targetsOf } = compile(service, ...entries)
  const { next } = routes[0]!
  return targetsOf(next.kind === 'split' ? next.splits[0]!.resolver : next)
}

t.test("a redirect to a peer keeps its resolver's timeouts", async t => {
  const { chain } = compile('orders', resolver('orders', { Redirect: toWest, ConnectTimeout: '2s', RequestTimeout: '40s' }))
  t.has(chain.nodes[chain.startNode]!.resolver, { connectTimeoutMs: 2000, requestTimeoutMs: 40_000 }, 'in the node')
  t.has(Object.values(chain.targets), [{ peer: 'west', connectTimeoutMs: 2000 }], 'in the target')
})

t.test('a redirect inherits the failover of the local service only if that lists its target', async t => {
  const redirect = resolver('orders', { Redirect: toWest })
  t.strictSame(targets('orders', redirect, failover('api', { Peer: 'west' }, { Peer: 'north' })), ['api@west', 'api@north'], 'listed')
  t.strictSame(targets('orders', redirect, failover('api', { Peer: 'north' })), ['api@west'], 'not listed')
  t.strictSame(targets('orders', redirect, failover('api', { Service: 'old', Peer: 'west' })), ['api@west'], 'another service of that peer')
})

t.test('a route or a split that names a peer inherits nothing', async t => {
  const local = failover('api', { Peer: 'west' }, { Peer: 'north' })
  const routeTo = (Destination: object, PathPrefix = '/') => ({ Match: { HTTP: { PathPrefix } }, Destination })
  t.strictSame(targets('web', local, splitter('web', { Weight: 100, ...toWest })), ['api@west'], 'a split')
  const router = { Kind: 'service-router', Name: 'web', Routes: [routeTo({ Service: 'orders' }, '/a'), routeTo(toWest)] }
  const { routes, targetsOf } = compile('web', local, resolver('orders', { Redirect: toWest }), router)
  t.strictSame(targetsOf(routes[0]!.next as ResolverPlan), ['api@west', 'api@north'], 'a route to the redirect has the failover')
  t.strictSame(targetsOf(routes[1]!.next as ResolverPlan), ['api@west'], 'a route beside it that names the peer has none')
})

/** Returns the fallbacks of each split with a weight. */
function fallbacks(...entries: object[]): Record<string, string[]> {
  const { routes, targetsOf } = compile('api', ...entries)
  const { splits } = routes[0]!.next as SplitterPlan
  const nameOf = (split: (typeof splits)[number]) => targetsOf(split.resolver)[0]!
  return Object.fromEntries(
    splits.map(split => [nameOf(split), (split.fallbacks ?? []).filter(fallback => fallback !== split).map(nameOf)]),
  )
}

t.test('the splits of one service inherit from each other, here and in peers', async t => {
  const splits = [{ Weight: 50 }, { Weight: 40, Peer: 'west' }, { Weight: 0, Peer: 'north' }, { Weight: 10, Service: 'other' }]
  t.strictSame(
    fallbacks(splitter('api', ...splits)),
    { api: ['api@west'], 'api@west': ['api'], other: [] },
    'not one without weight or of another service',
  )
})

t.test('a canary inherits nothing', async t => {
  const Subsets = { v1: { Filter: 'Service.Meta.v == 1' }, v2: { Filter: 'Service.Meta.v == 2' } }
  const canary = { Weight: 10, ServiceSubset: 'v2' }
  t.strictSame(
    fallbacks(resolver('api', { Subsets, DefaultSubset: 'v1' }), splitter('api', { Weight: 50 }, { Weight: 40, Peer: 'west' }, canary)),
    { 'v1.api': ['api@west'], 'api@west': ['v1.api'], 'v2.api': ['v1.api', 'api@west'] },
    'but it gives its weight to the others',
  )
})

t.test('the stable subset takes over, and no other', async t => {
  const Subsets = { v1: {}, v2: {}, v3: {} }
  const heirs = (DefaultSubset: string | undefined, ...weights: number[]) => {
    const splits = weights.map((Weight, i) => ({ Weight, ServiceSubset: `v${i + 1}` }))
    return [...new Set(Object.values(fallbacks(resolver('api', { Subsets, DefaultSubset }), splitter('api', ...splits))).flat())]
  }
  t.strictSame(heirs('v1', 5, 90, 5), ['v1.api'], 'the default subset, although it is named and light')
  t.strictSame(heirs('v1', 0, 90, 10), [], 'none if the default subset has no weight')
  t.strictSame(heirs('v3', 90, 10), [], 'none if the default subset has no split')
  t.strictSame(heirs(undefined, 5, 90, 5), ['v2.api'], 'without a default, the heaviest')
  t.strictSame(heirs(undefined, 20, 40, 40), ['v2.api'], 'or the first of equals')
})

t.test("the cluster's own name is local in a route or split, if a group lists it and no peering has it", async t => {
  const group = { Kind: 'sameness-group', Name: 'shop', Members: [{ Peer: 'east' }, { Peer: 'west' }] }
  const split = splitter('api', { Weight: 50, Peer: 'east' }, { Weight: 50, Peer: 'west' })
  const router = { Kind: 'service-router', Name: 'api', Routes: [{ Destination: { Peer: 'east' } }] }
  t.strictSame(targets('api', group, split), ['api'], 'a split')
  t.strictSame(targets('api', split), ['api@east'], 'not without the group')
  t.equal(compile('api', group, split, router).routes[0]!.next.kind, 'resolver', 'a route is not split to a peer again')
  t.strictSame(targets('old', group, resolver('old', { Redirect: { Service: 'api', Peer: 'east' } })), ['api@east'], 'a redirect is not')
  const toGroup = resolver('api', { Failover: { '*': { SamenessGroup: 'shop' } } })
  t.strictSame(targets('api', group, toGroup), ['api', 'api@west'], 'a failover to the group has no such peer')
  const peered = new EntrySet([http, group, split].map(entryOf), undefined, undefined, name => name === 'east')
  const compiled = compileChain({ service: 'api', datacenter: 'east', trustDomain: '' }, peered)
  t.ok(compiled.ok && Object.values(compiled.chain.targets).some(each => each.peer === 'east'), 'a peering keeps its name')
})

t.test('a write warns of a peer that does not exist', async t => {
  const notes = (entry: object, peers?: string[]) => unknownPeerNotes(entryOf(entry), () => peers)
  t.match(notes(failover('api', { Peer: 'wset' }), ['west']), [/no peering wset yet.*did you mean west\?/], 'in a failover')
  t.match(notes(splitter('api', { Weight: 100, ...toWest }), []), [/no peering west yet.*"isthmus peering list"/], 'in a split')
  t.strictSame(notes(resolver('orders', { Redirect: toWest }), ['west']), [], 'not of one that exists')
  t.strictSame(notes(resolver('orders', { Redirect: toWest })), [], 'not to a writer who may not read peerings')
})
