// Sharing and unsharing, judged by the authorizer of a sidecar, and the division of a capacity among peers.
import t from 'tap'
import { compileIntentions } from '../../../src/mesh/authorization/authorize.ts'
import { FairShare } from '../../../src/mesh/balance/fair-share.ts'
import { checkConfigEntry, normaliseConfigEntry } from '../../../src/mesh/validation/config-entry-check.ts'
import { ServiceIntentions } from '../../../src/mesh/config/intention-entry.ts'
import { SamenessGroup } from '../../../src/mesh/config/sameness-group.ts'
import { asWritten } from '../../../src/mesh/sharing/group-expansion.ts'
import { strictDenial, type ShareEntries, withIntentions } from '../../../src/mesh/sharing/shares.ts'
import { EffectiveAccess } from '../../../src/mesh/authorization/effective-access.ts'
import { compileSources } from '../../../src/mesh/authorization/intention-sources.ts'
import { consumersIn } from '../../../src/mesh/routing/exported.ts'
import { serviceId } from '../../../src/mesh/names/spiffe.ts'
import * as fc from '../../support/fast-check.ts'
import { share } from '../../../src/mesh/access/share.ts'
import { unshare } from '../../../src/mesh/access/unshare.ts'

const peers = ['east', 'north']
const calls = ['api', 'db'].flatMap(service => peers.flatMap(peer => ['web', 'job'].map(name => ({ service, peer, name }))))

function isAllowed(entries: ShareEntries, { service, peer, name }: (typeof calls)[number]): boolean {
  const authorizer = compileIntentions(compileSources(entries.intentions, service).sources, {
    localTrustDomain: 'west.consul',
    peers: new Map(
      consumersIn(entries.exports, service).map(peer => [`${peer}.consul`, { peer, trustDomain: `${peer}.consul`, exportedPartition: '' }]),
    ),
    defaultAction: 'allow',
    httpLike: false,
  })
  const principal = authorizer.identify(serviceId(`${peer}.consul`, 'dc1', name))
  return principal !== undefined && authorizer.authorize(principal, undefined).allow
}

/** Returns what a file stores when it withdraws the caller. */
function withdrawn(entries: ShareEntries, service: string, caller: { name: string; peer: string }) {
  const { exports, withDenials } = unshare(entries, new Map([[service, [caller]]]))
  return [...(exports ? [exports] : []), ...withDenials.values()]
}

t.test('each step takes effect for its caller, and changes nothing for others', async t => {
  const step = fc.record({
    isShare: fc.boolean(),
    service: fc.constantFrom('api', 'db', '*'),
    peer: fc.constantFrom(...peers),
    name: fc.constantFrom('web', 'job', '*', ''),
  })
  const property = fc.property(fc.array(step), steps => {
    const stored = new Map<string, ServiceIntentions>()
    const entries: ShareEntries = {
      partition: 'default',
      exports: undefined,
      intentions: name => stored.get(name),
      resolver: () => undefined,
      defaults: () => undefined,
      protocol: () => 'tcp',
      isService: () => false,
    }
    return steps.every(({ isShare, service, ...caller }) => {
      if (isShare && caller.name === '') return true
      const before = calls.map(each => isAllowed(entries, each))
      for (const entry of isShare ? share(entries, [service], [caller], {}) : withdrawn(entries, service, caller)) {
        if (entry.kind === 'exported-services') entries.exports = entry
        else if (entry.kind !== 'service-intentions') return false
        else if (entry.sources.length > 0 && checkConfigEntry(entry) !== undefined) return false
        else stored.set(entry.name, normaliseConfigEntry(entry))
      }
      return calls.every((each, i) => {
        const now = isAllowed(entries, each)
        if (each.peer !== caller.peer || ![each.service, '*'].includes(service) || ![each.name, '*', ''].includes(caller.name))
          return now === before[i]
        return now === isShare || ((service === '*' || caller.name === '*') && now === before[i])
      })
    })
  })
  await t.resolves(fc.assert(property, { seed: 41, numRuns: 1000 }))
})

for (const name of ['web', '*'])
  t.test(`a quota for all callers keeps a revoked caller closed, if a sameness group allows ${name}`, async t => {
    const intentions = (fields: object) => ServiceIntentions.parse({ kind: 'service-intentions', ...fields })
    const forAll = intentions({ name: '*', sources: [{ name: '*', peer: 'east', action: 'allow' }] })
    forAll.sources.push(strictDenial({ name: 'web', peer: 'east' }))
    const entriesWith = (api: ServiceIntentions) =>
      withIntentions(
        {
          partition: 'default',
          exports: undefined,
          intentions: service => ({ api, '*': forAll })[service],
          samenessGroup: () => SamenessGroup.parse({ kind: 'sameness-group', name: 'one', members: [{ peer: 'east' }] }),
          resolver: () => undefined,
          defaults: () => undefined,
          protocol: () => 'http',
          isService: () => false,
        } as ShareEntries,
        new Map(),
      ) as ShareEntries
    const access = (entries: ShareEntries) =>
      ['web', 'job'].map(caller => new EffectiveAccess(entries).of({ name: caller, peer: 'east' }, 'api').requests)

    const before = entriesWith(intentions({ name: 'api', sources: [{ name, samenessGroup: 'one', action: 'allow' }] }))
    t.same(access(before), ['none', 'all'], 'before')
    const [, changed] = share(before, ['api'], [{ name: '*', peer: 'east' }], { limits: { requestsPerSecond: 10 } })
    t.same(access(entriesWith(asWritten(changed as ServiceIntentions))), ['none', 'all'], 'after')
  })

t.test('whatever peers hold, each gets its reserve, and the capacity is never exceeded', async t => {
  const property = fc.property(
    fc.integer({ min: 6, max: 40 }),
    fc.array(fc.constantFrom(...peers), { minLength: 40 }),
    (capacity, takers) => {
      const fair = new FairShare(() => peers)
      const used: Record<string, number> = { east: 0, north: 0 }
      const reserve = Math.floor(capacity / 6)
      for (const peer of takers.toSorted()) {
        if (!fair.hasRoom(peer, capacity)) {
          if (used[peer]! < reserve) return false
          continue
        }
        fair.add(peer, 1)
        used[peer]! += 1
      }
      return fair.total <= capacity - reserve
    },
  )
  await t.resolves(fc.assert(property, { seed: 41, numRuns: 500 }))
})
