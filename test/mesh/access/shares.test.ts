// Sharing and unsharing, judged by the authorizer of a sidecar, and the division of a capacity among peers.
import t from 'tap'
import { compileIntentions } from '../../../src/mesh/authorization/authorize.ts'
import { FairShare } from '../../../src/mesh/balance/fair-share.ts'
import { checkConfigEntry, normaliseConfigEntry } from '../../../src/mesh/validation/config-entry-check.ts'
import type { ServiceIntentions } from '../../../src/mesh/config/intention-entry.ts'
import type { ShareEntries } from '../../../src/mesh/sharing/shares.ts'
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
      for (const entry of isShare ? share(entries, [service], [caller], {}) : unshare(entries, new Map([[service, [caller]]]))) {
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
