// A mesh gateway whose token is refused keeps only the access that its snapshot and the current rules have in common.
import t from 'tap'
import { resourceKey } from '../../../src/mesh/plan/plan.ts'
import type { Resource } from '../../../src/mesh/snapshot/snapshot.ts'
import { withGatewayRules } from '../../../src/proxy/control/gateway-rules.ts'

const resource = (kind: string, name: string, value: object) => ({ kind, name, version: 'held', value }) as Resource
const route = (service: string, peer: string) => resource('exported', `${service}.${peer}`, { service, peer })
const roots = (peer: string, pems: string[], more = {}) => resource('roots', peer, { peer, pems, ...more })
const guest = (name: string, more = {}) => resource('guest', name, { trustDomain: name, cas: [], callers: [], exports: [], ...more })
const caller = (name: string, ...subjectAltNames: string[]) => ({ name, certificates: [], subjectAltNames })

function apply(held: Resource[], sent: Resource[], rules = {}) {
  const self = resource('self', 'gateway', { consumerExports: { east: { names: ['*'] }, north: { names: ['api'] } } })
  return withGatewayRules(new Map([self, ...held].map(each => [resourceKey(each), each])), rules, sent, 'rules')
}

t.test('a withdrawn export loses its route, and a new one is not applied', async t => {
  const consumerExports = { east: { names: ['api'] }, south: { names: ['api'] } }
  const resources = apply([route('API', 'east'), route('db', 'east'), route('api', 'north')], [], { consumerExports })
  t.strictSame([...resources.keys()], ['self/gateway', 'exported/API.east'], 'only the remaining export has a route')
  t.strictSame(resources.get('self/gateway')!.value, { peerLimits: undefined, consumerExports: { east: { names: ['api'] } } })
  t.equal(resources.get('exported/API.east')!.version, 'held', 'an unchanged resource keeps its version')
  t.equal(resources.get('self/gateway')!.version, 'rules', 'a changed one is replaced by the next snapshot')
})

t.test('roots are dropped and certificates revoked, but no root is added', async t => {
  const revoked = [{ partition: 'default', position: 1, untilMs: 1 }]
  const held = [roots('east', ['a', 'b']), roots('replaced', ['c']), roots('deleted', ['d'])]
  const resources = apply(held, [roots('east', ['b', 'e'], { revoked }), roots('replaced', ['f']), roots('new', ['g'])])
  t.strictSame([...resources.keys()], ['self/gateway', 'roots/east'], 'only a peer with a known root stays')
  t.same(resources.get('roots/east')!.value, { peer: 'east', pems: ['b'], revoked, generation: undefined })
})

t.test('a guest keeps only the credentials and exports that it already had', async t => {
  const before = { cas: ['a', 'b'], callers: [caller('billing', 'x', 'y'), caller('gone', 'z')], exports: ['api', 'db'] }
  const now = { cas: ['b', 'c'], callers: [caller('billing', 'y', 'z'), caller('new', 'x')], exports: ['api', 'stock'] }
  const held = [guest('acme', before), guest('replaced'), guest('deleted')]
  const resources = apply(held, [guest('acme', now), guest('replaced', { trustDomain: 'other' }), guest('new')])
  t.strictSame([...resources.keys()], ['self/gateway', 'guest/acme'], 'no other guest stays')
  t.strictSame(resources.get('guest/acme')!.value, { trustDomain: 'acme', cas: ['b'], callers: [caller('billing', 'y')], exports: ['api'] })
})
