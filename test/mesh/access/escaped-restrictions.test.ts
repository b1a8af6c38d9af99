// Which restrictions the calls to api escape when its routes are deleted.
import t from 'tap'
import { escapesAt } from '../../../src/mesh/access/escaped-restrictions.ts'
import { PartnerAccess, routedEntries } from '../../../src/mesh/access/partner-access.ts'
import type { Revocation } from '../../../src/mesh/revocation/revocation.ts'
import { Revocations } from '../../../src/mesh/revocation/revocations.ts'
import { configEntryKinds } from '../../../src/mesh/config/config-entry.ts'
import { EntrySet } from '../../../src/mesh/validation/entry-set.ts'

const web = (terms: object = {}) => ({ name: 'web', peer: 'east', ...(!('permissions' in terms) && { action: 'allow' }), ...terms })
const intentions = (name: string, sources: object[], more = {}) => ({ kind: 'service-intentions', name, sources, ...more })
const router: object = {
  kind: 'service-router',
  name: 'api',
  routes: [{ match: { http: { pathPrefix: '/o' } }, destination: { service: 'orders' } }],
}
const splitter = { kind: 'service-splitter', name: 'api', splits: [{ weight: 90 }, { weight: 10, service: 'next' }] }
const open = intentions('api', [web()])

function accessWith(entries: object[]): PartnerAccess {
  const all = [{ kind: 'proxy-defaults', name: 'global', config: { protocol: 'http' } }, ...entries]
  const set = new EntrySet(all.map((each: any) => configEntryKinds[each.kind as 'mesh'].parse(each)))
  return new PartnerAccess(routedEntries(set.get.bind(set), { partition: 'default', datacenter: 'dc1' }))
}

function escapes(entries: object[], { deleted = router, revoked = [] as Revocation[], isExported = true } = {}): string[] {
  const versions = { formerChain: accessWith([...entries, deleted]).entries.chain!, after: accessWith(entries) }
  const found = escapesAt('api', { ...versions, revocations: new Revocations(revoked), isExported: () => isExported })
  return [...new Set(found.map(each => `${each.restriction} at ${each.target}`))]
}

const restrictions = {
  'a JWT requirement': (name: string) => intentions(name, [web()], { jwt: { providers: [{ name: 'idp' }] } }),
  'a quota': (name: string) => intentions(name, [web({ limits: { requestsPerSecond: 5 } })]),
  'an expiry': (name: string) => intentions(name, [web({ expiresAt: '2999-01-01T00:00:00Z' })]),
  'a limit of paths or methods': (name: string) =>
    intentions(name, [web({ permissions: [{ action: 'allow', http: { methods: ['GET'] } }] })]),
  'a denial': (name: string) => intentions(name, [web({ action: 'deny' })]),
}

for (const [restriction, entryFor] of Object.entries(restrictions))
  t.test(`${restriction} of the old target is escaped, unless the new one has it too`, async t => {
    t.strictSame(escapes([open, entryFor('orders')]), [`${restriction} at orders`], 'without the router')
    t.strictSame(escapes([open, entryFor('next')], { deleted: splitter }), [`${restriction} at next`], 'without the splitter')
    t.strictSame(escapes([entryFor('api'), entryFor('orders')]), [], 'if both have it')
    t.strictSame(escapes([router, open, entryFor('orders')], { deleted: splitter }), [], 'if its own route remains')
    t.strictSame(escapes([open, entryFor('orders')], { isExported: false }), [], 'if the peer cannot call the name')
  })

t.test('calls that fail only for lack of an intention escape nothing', async t => {
  t.strictSame(escapes([open]), [])
})

t.test('a revocation without a denial is escaped, also by a caller that only a wildcard admits', async t => {
  const revoked: Revocation[] = [{ kind: 'share', service: 'orders', peer: 'east', caller: 'web' }]
  t.strictSame(escapes([intentions('api', [web({ name: '*' })])], { revoked }), ['a revocation at orders'])
})

t.test('a revocation is escaped although the entries allow the call', async t => {
  const revoked: Revocation[] = [{ kind: 'share', service: 'orders', peer: 'east', caller: 'web' }]
  t.strictSame(escapes([open, intentions('orders', [web()])], { revoked }), ['a revocation at orders'])
})

t.test('a limit of paths is escaped only if it refuses a request of the route', async t => {
  const limited = intentions('orders', [web({ permissions: [{ action: 'allow', http: { pathPrefix: '/v1/' } }] })])
  const rewriting = (prefixRewrite: string) => ({
    deleted: { ...router, routes: [{ match: { http: { pathPrefix: '/o/' } }, destination: { service: 'orders', prefixRewrite } }] },
  })
  t.strictSame(escapes([open, limited], rewriting('/v1/')), [], 'a rewrite into the allowed paths')
  t.strictSame(escapes([open, limited], rewriting('/')), ['a limit of paths or methods at orders'], 'a rewrite to any path')
})

t.test('a restriction is escaped if a remaining splitter sends only some of the calls to the old target', async t => {
  const partly = { ...splitter, splits: [{ weight: 90 }, { weight: 10, service: 'orders' }] }
  t.strictSame(escapes([open, partly, restrictions['a JWT requirement']('orders')]), ['a JWT requirement at orders'])
})

t.test('a local caller, such as an ingress gateway, escapes a denial too', async t => {
  const local = (action: string) => [{ name: 'ingress', action }]
  t.strictSame(escapes([intentions('api', local('allow')), intentions('orders', local('deny'))]), ['a denial at orders'])
})
