// What a proxy of an earlier release makes of routes with members that it does not know.
import t from 'tap'
import { ServiceDefaults } from '../../src/mesh/config/config-entry.ts'
import { ServiceRouter } from '../../src/mesh/config/routing-entry.ts'
import { EntrySet } from '../../src/mesh/validation/entry-set.ts'
import { compileChain } from '../../src/mesh/routing/discovery-chain-compiler.ts'
import { compileRouting, route } from '../../src/mesh/routing/routing.ts'
import { ChainResource } from '../../src/mesh/snapshot/snapshot.ts'
import { snapshotText } from '../../src/wire/snapshot-text.ts'

t.test('it takes the same route or fails the request, and never takes a later route', async t => {
  const routes = Object.entries({ '/a': { requestTimeoutMs: -1000 }, '/b': { prefixRewrite: '/c' } }).map(([pathPrefix, destination]) => ({
    match: { http: { pathPrefix, caseInsensitive: true } },
    destination,
  }))
  const entries = new EntrySet([
    ServiceDefaults.parse({ kind: 'service-defaults', name: 'api', protocol: 'http' }),
    ServiceRouter.parse({ kind: 'service-router', name: 'api', routes }),
  ])
  const value = ChainResource.parse({
    ...compileChain({ service: 'api', datacenter: 'dc1', trustDomain: 'x.consul' }, entries),
    protocol: 'http',
    targets: {},
  })
  const sent = JSON.parse(snapshotText({ kind: 'chain', name: 'api', version: '1', value })) as { value: ChainResource }
  t.notMatch(JSON.stringify(sent.value), 'caseInsensitive')
  const plan = compileRouting(sent.value.chain, [])
  const routeOf = (path: string) => route(plan, { method: 'GET', path, target: path, headers: [] })!
  t.ok(routeOf('/A/x').timeoutMs! > 86_400_000)
  t.match(routeOf('/b/x'), { rewrite: { length: 2, to: '/c' }, next: { name: /api/ } })
  t.match(routeOf('/B/x').next, { name: /^$/ })
})
