// Effective access, and the source that Consul's routes select, agree with a sidecar's authorizer over generated intentions.
import assert from 'node:assert/strict'
import t from 'tap'
import * as fc from '../../support/fast-check.ts'
import { compileIntentions } from '../../../src/mesh/authorization/authorize.ts'
import { EffectiveAccess } from '../../../src/mesh/authorization/effective-access.ts'
import { compileSources } from '../../../src/mesh/authorization/intention-sources.ts'
import { ServiceIntentions } from '../../../src/mesh/config/intention-entry.ts'
import { decidingFor, intentionsOf } from '../../../src/mesh/config/intention.ts'
import { serviceId } from '../../../src/mesh/names/spiffe.ts'
import { normaliseConfigEntry } from '../../../src/mesh/validation/config-entry-check.ts'

const permission = fc.record({
  action: fc.constantFrom('allow', 'deny'),
  http: fc.constantFrom({ pathPrefix: '/v1' }, { methods: ['GET'] }),
})
const source = fc.tuple(
  fc.record({ name: fc.constantFrom('web', 'Web', 'job', '*'), peer: fc.constantFrom(undefined, 'east') }),
  fc.oneof(
    fc.record({ action: fc.constantFrom('allow', 'deny'), expiresAt: fc.constantFrom(undefined, '2020-01-01T00:00:00Z') }),
    fc.record({ permissions: fc.array(permission, { minLength: 1, maxLength: 2 }) }),
  ),
)
const entry = fc.record({
  sources: fc
    .array(source, { maxLength: 5 })
    .map(all => [...new Map(all.map(([who, terms]) => [`${who.name}@${who.peer}`, { ...who, ...terms }])).values()]),
  meta: fc.constantFrom(undefined, { 'isthmus-audit': 'true' }),
  jwt: fc.constantFrom(undefined, undefined, { providers: [{ name: 'idp' }] }),
})
const requests = ['GET', 'PUT'].flatMap(method => ['/', '/v1'].map(path => ({ method, path, headers: [] })))

t.test('none allows no request, all denies none, and the same source decides', async t => {
  const property = fc.property(entry, entry, fc.constantFrom('allow', 'deny'), fc.boolean(), (own, wildcard, defaultAction, httpLike) => {
    const entries = Object.entries({ api: own, '*': wildcard }).map(([name, fields]) =>
      normaliseConfigEntry(ServiceIntentions.parse({ kind: 'service-intentions', name, ...fields })),
    )
    const intentions = (name: string) => entries.find(each => each.name === name)
    const peers = new Map([['east.consul', { peer: 'east', trustDomain: 'east.consul', exportedPartition: '' }]])
    const authorizer = compileIntentions(compileSources(intentions, 'api').sources, {
      localTrustDomain: 'own.consul',
      peers,
      defaultAction,
      httpLike,
    })
    const access = new EffectiveAccess({ intentions, protocol: () => (httpLike ? 'http' : 'tcp') }, { defaultAction })
    for (const peer of [undefined, 'east'])
      for (const name of ['web', 'WEB', 'other']) {
        const principal = authorizer.identify(serviceId(`${peer ?? 'own'}.consul`, 'dc', name))!
        const found = access.of({ name, peer }, 'api')
        assert.deepEqual(found.source, authorizer.sourceOf(principal))
        for (const request of httpLike ? requests : [undefined])
          for (const tokens of [undefined, { claims: () => ({}) }])
            assert.notEqual(found.requests, authorizer.authorize(principal, request, tokens).allow ? 'none' : 'all')
        // Consul's routes know neither audit mode nor JWTs.
        if (entries.some(each => each.meta ?? each.jwt)) continue
        const listed = entries.flatMap(intentionsOf).filter(each => each.sourcePeer === peer)
        const deciding = decidingFor(name, listed, peer ? 'deny' : defaultAction)
        assert.deepEqual([deciding?.sourceName, deciding?.destinationName], [found.source?.name, found.source?.destination])
      }
  })
  await t.resolves(fc.assert(property, { seed: 7, numRuns: 1000 }))
})
