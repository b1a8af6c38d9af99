// What a proxy of an earlier release makes of routes with members that it does not know.
import t from 'tap'
import { ServiceDefaults } from '../../../src/mesh/config/config-entry.ts'
import { ServiceRouter } from '../../../src/mesh/config/routing-entry.ts'
import { EntrySet } from '../../../src/mesh/validation/entry-set.ts'
import { compileChain } from '../../../src/mesh/routing/discovery-chain-compiler.ts'
import { compileRouting, route } from '../../../src/mesh/routing/routing.ts'
import { EdgeListener } from '../../../src/mesh/snapshot/edge-listener.ts'
import { maxTimerMs } from '../../../src/lib/duration.ts'
import { ChainResource } from '../../../src/mesh/snapshot/snapshot.ts'
import { snapshotText } from '../../../src/wire/snapshots/snapshot-text.ts'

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

t.test('a listener is sent in two forms only if it has a negative timeout', async t => {
  const listener = (idleTimeoutMs: number) => {
    const target = { service: 'api', weight: 1, requestHeaders: [], responseHeaders: [], limits: { idleTimeoutMs } }
    const match = { path: { match: 'prefix', value: '/' }, method: '', headers: [], query: [] }
    return EdgeListener.parse({ port: 80, protocol: 'http', hosts: [{ name: '*', rules: [{ entry: 'a', match, targets: [target] }] }] })
  }
  const line = { kind: 'listener', name: '80', version: '1' } as const
  const sent = (ms: number): unknown => JSON.parse(snapshotText({ ...line, value: listener(ms) }))
  t.strictSame(sent(5), { ...line, value: listener(5) }, 'a positive timeout is sent once')
  t.strictSame(sent(-1), { ...line, value: listener(maxTimerMs), current: listener(-1) }, 'an earlier proxy reads the longest timeout')
})
