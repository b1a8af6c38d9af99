// Which subsets an exporter states to the members of its sameness group.
import t from 'tap'
import { compileChain, type ChainEntries } from '../../../src/mesh/routing/discovery-chain-compiler.ts'
import { offeredSubsets, subsetsInMeta, subsetsToMeta } from '../../../src/mesh/routing/offered-subsets.ts'
import { entryOf } from '../../support/chain-entries.ts'

const of = (Kind: string, fields: object | undefined) => () => fields && entryOf({ Kind, Name: 'api', ...fields })
const splitter = (v1: number, v2: number) => ({
  Splits: [
    { Weight: v1, ServiceSubset: 'v1' },
    { Weight: v2, ServiceSubset: 'v2' },
  ],
})

function offered(given: { resolver?: object; splitter?: object; router?: object; isDown?: string; gatewaysKeep?: boolean }) {
  const entries = {
    router: of('service-router', given.router),
    splitter: of('service-splitter', given.splitter),
    resolver: of('service-resolver', { Subsets: { v1: {}, v2: {} }, ...given.resolver }),
    serviceDefaults: of('service-defaults', { Protocol: 'http' }),
    proxyDefaults: () => undefined,
  } as ChainEntries
  const compiled = compileChain({ service: 'api', datacenter: 'west', trustDomain: 'west.consul' }, entries)
  if (!compiled.ok) throw new Error(compiled.problem)
  return offeredSubsets(compiled.chain, new Map(['v1', 'v2'].map(name => [name, name !== given.isDown])), given.gatewaysKeep ?? true)
}

t.test('a subset is served if a split or the only target leads to it, and lacking if it cannot get calls', async t => {
  const onlyV1 = { served: ['v1'], lacking: ['v2'] }
  const notKept = { served: [], lacking: [] }
  t.same(offered({ splitter: splitter(95, 5) }), { served: ['v1', 'v2'], lacking: [] }, 'both have a weight')
  t.same(offered({ splitter: splitter(100, 0) }), onlyV1, 'a weight of 0')
  t.same(offered({ splitter: splitter(95, 5), isDown: 'v2' }), onlyV1, 'no healthy instance')
  t.same(offered({ resolver: { DefaultSubset: 'v1' }, gatewaysKeep: false }), onlyV1, 'a default subset needs no gateway feature')
  t.same(offered({ splitter: splitter(95, 5), gatewaysKeep: false }), notKept, 'a split does')
  t.same(offered({}), notKept, 'all instances get calls')
  const router = { Routes: [{ Match: { HTTP: { PathPrefix: '/new' } }, Destination: { ServiceSubset: 'v2' } }] }
  t.same(offered({ resolver: { DefaultSubset: 'v1' }, router }), notKept, 'only the router decides')
})

t.test('the lists of served and lacking subsets are limited to the size of a Meta value', async t => {
  const served = Array.from({ length: 20 }, (_, i) => String(i).padStart(63, 'v'))
  const meta = Object.fromEntries(subsetsToMeta({ served, lacking: ['v2'] }))
  t.same(subsetsInMeta(meta), { served: served.slice(0, 8), lacking: ['v2'] }, 'an exporter leaves out whole names')
  t.same(subsetsInMeta({ 'isthmus-subsets': served.join() }).served, [], 'an importer ignores a longer list')
})
