// The compiled authorizer agrees with a simple reference that scans the rules in order, for random rules and callers.
import t from 'tap'
import { compileIntentions, type AuthorizeContext, type Principal } from '../../../src/mesh/authorization/authorize.ts'
import type { HttpFacts } from '../../../src/mesh/match/http-facts.ts'
import type { Intentions } from '../../../src/mesh/snapshot/snapshot.ts'
import { parseSpiffeId, realmOf } from '../../../src/mesh/names/spiffe.ts'
import * as fc from '../../support/fast-check.ts'

type Source = Intentions['sources'][number]
type Rule = NonNullable<Source['permissions']>[number]

const trustDomains: Record<string, string> = { '': 'own.consul', east: 'east.consul', west: 'west.consul' }

/** Independent of the program: applies one rule after the other. */
function reference(sources: readonly Source[], context: AuthorizeContext, principal: Principal, request: HttpFacts | undefined): boolean {
  const { identity } = principal
  if (identity.kind !== 'service' || identity.namespace !== 'default') return false
  const peer = Object.keys(trustDomains).find(each => trustDomains[each] === identity.trustDomain)
  const known = [...context.peers.values()].find(each => each.peer === peer)
  if (peer === undefined || (peer !== '' && !known)) return false
  if (identity.partition !== (peer === '' ? 'default' : known!.exportedPartition || 'default')) return false
  if (request !== undefined && normal(request.path) === undefined) return false
  const fallback = peer === '' && context.defaultAction === 'allow'
  for (const [source, destination] of [
    [1, 1],
    [0, 1],
    [1, 0],
    [0, 0],
  ] as const) {
    for (const each of sources) {
      if ((each.name === '*' ? 0 : 1) !== source || (each.destination === '*' ? 0 : 1) !== destination) continue
      if ((each.peer ?? '') !== peer || (each.name !== '*' && each.name !== identity.service)) continue
      if (!each.permissions?.length) return each.action === 'allow'
      if (request === undefined || !context.httpLike) return false
      const unescaped = decodeURIComponent(request.path)
      const forms = [
        request.path,
        normal(request.path)!,
        unescaped,
        new URL(unescaped.replace(/^\/{2,}[^/]*/, '//app'), 'http://app').pathname,
      ]
      return forms.every(path => scan(each.permissions!, { ...request, path }, fallback))
    }
  }
  return fallback
}

function scan(permissions: readonly Rule[], request: HttpFacts, fallback: boolean): boolean {
  for (const { action, http } of permissions) {
    // Only a denial also holds with a slash more or less at the end.
    const spellings = action === 'deny' ? [http?.pathExact, http?.pathExact?.replace(/\/?$/, end => (end ? '' : '/'))] : [http?.pathExact]
    if (http?.pathExact !== undefined && !spellings.includes(request.path)) continue
    if (http?.pathPrefix !== undefined && !request.path.startsWith(http.pathPrefix)) continue
    if (http?.methods !== undefined && !http.methods.includes(request.method)) continue
    return action === 'allow'
  }
  return fallback
}

/** Normalizes by rewriting until nothing changes. Generated paths escape only a dot and the letter a. */
function normal(path: string): string | undefined {
  if (/%(?!2e|61)/.test(path) || (path.includes('//') && /\/(\.|%2e){2}(\/|$)/.test(path))) return undefined
  let now = path.replaceAll('%2e', '.').replaceAll('%61', 'a').replace(/\/+/g, '/')
  for (;;) {
    const next = now.replace(/\/\.(\/|$)/, '/').replace(/^\/\.\.(\/|$)/, '/')
    const up = next === now ? now.replace(/\/[^/]+\/\.\.(\/|$)/, '/') : next
    if (up === now) return now
    now = up
  }
}

const service = fc.constantFrom('a', 'b', 'c')
const peer = fc.constantFrom('', 'east', 'west')
const path = fc
  .array(fc.constantFrom('a', 'b', '/', '/', '.', '..', '%2e', '%61', '%00'), { maxLength: 7 })
  .map(pieces => `/${pieces.join('')}`)
const permission = fc.record({
  action: fc.constantFrom('allow', 'deny'),
  http: fc.oneof(
    fc.record({ pathExact: fc.constantFrom('/', '/a', '/a/b', '/ab', '/b/') }),
    fc.record({ pathPrefix: fc.constantFrom('/', '/a', '/a/', '/b'), methods: fc.constant(['GET']) }),
    fc.record({ pathPrefix: fc.constantFrom('/', '/a', '/a/', '/b') }),
    fc.record({ methods: fc.constant(['PUT']) }),
  ),
})
const source: fc.Arbitrary<Source> = fc
  .record({
    name: fc.constantFrom('a', 'b', '*'),
    peer,
    destination: fc.constantFrom('api', '*'),
    action: fc.constantFrom('allow', 'deny'),
    permissions: fc.option(fc.array(permission, { maxLength: 3 }), { nil: undefined }),
  })
  .map(each => ({ ...each, type: 'consul', precedence: 0 }) as Source)
const context: fc.Arbitrary<AuthorizeContext> = fc
  .record({
    defaultAction: fc.constantFrom('allow' as const, 'deny' as const),
    httpLike: fc.boolean(),
    partition: fc.constantFrom('', 'default', 'team'),
    west: fc.boolean(),
  })
  .map(({ defaultAction, httpLike, partition, west }) => ({
    localTrustDomain: 'own.consul',
    peers: new Map([
      [realmOf('east.consul', partition || 'default'), { peer: 'east', trustDomain: 'east.consul', exportedPartition: partition }],
      ...(west ? [['west.consul', { peer: 'west', trustDomain: 'west.consul', exportedPartition: '' }] as const] : []),
    ]),
    defaultAction,
    httpLike,
  }))
const caller: fc.Arbitrary<Principal> = fc
  .record({ peer, service, partition: fc.constantFrom('', '', '/ap/team'), gateway: fc.integer({ max: 9, min: 0 }) })
  .map(each => {
    const path = each.gateway === 0 ? '/gateway/mesh/dc/dc1' : `/ns/default/dc/dc1/svc/${each.service}`
    const uri = `spiffe://${trustDomains[each.peer]}${each.partition}${path}`
    return { uri, peer: each.peer, identity: parseSpiffeId(uri)! }
  })
const request = fc.option(fc.record({ method: fc.constantFrom('GET', 'PUT'), path, headers: fc.constant([]) }), { nil: undefined })

const numRuns = process.env.ISTHMUS_DEEP === '1' ? 300_000 : 10_000

t.test('compiled rules allow exactly what a scan in order allows', async t => {
  await t.resolves(
    fc.assert(
      fc.property(fc.array(source, { maxLength: 8 }), context, caller, request, (sources, context, caller, request) => {
        const decision = compileIntentions(sources, context).authorize(caller, request)
        return decision.allow === reference(sources, context, caller, request) && !(decision.allow && decision.malformed)
      }),
      { numRuns },
    ),
  )
})

t.test('a source of a peer never changes what a local caller may do, nor one of another peer', async t => {
  await t.resolves(
    fc.assert(
      fc.property(fc.array(source, { maxLength: 8 }), context, caller, request, (sources, context, caller, request) => {
        const all = compileIntentions(sources, context).authorize(caller, request)
        const own = compileIntentions(
          sources.filter(each => (each.peer ?? '') === caller.peer),
          context,
        ).authorize(caller, request)
        return all.allow === own.allow && all.rule === own.rule
      }),
      { numRuns: numRuns / 4 },
    ),
  )
})

t.test('random text as a forwarded caller is denied without an exception', async t => {
  const gateway = 'spiffe://own.consul/gateway/mesh/dc/dc1'
  const compiled = compileIntentions([], {
    localTrustDomain: 'own.consul',
    peers: new Map([['east.consul', { peer: 'east', trustDomain: 'east.consul', exportedPartition: '' }]]),
    defaultAction: 'allow',
    httpLike: true,
  })
  const tlsPeer = compiled.identify(gateway)!
  const piece = fc.constantFrom(
    'By=x',
    ';',
    ',',
    'URI=',
    'spiffe://own.consul/ns/default/dc/d/svc/a',
    'spiffe://east.consul',
    '/svc/',
    '"',
    ' ',
  )
  await t.resolves(
    fc.assert(
      fc.property(fc.array(piece, { maxLength: 8 }), pieces => {
        return !compiled.authorizeForwarded(tlsPeer, pieces.join(''), undefined).allow
      }),
    ),
  )
})
