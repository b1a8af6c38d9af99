// Which of a peer's instances a caller uses, and how many of them it may eject.
import t from 'tap'
import { hashText } from '../../../src/mesh/balance/hash.ts'
import { PeerInstances, peerInstanceLimits } from '../../../src/mesh/balance/peer-instances.ts'
import { Balance, defaultBalance, defaultOutlierLimits } from '../../../src/mesh/routing/balance-settings.ts'
import { instanceKeyOf } from '../../../src/mesh/snapshot/instance-keys.ts'
import { seeded } from './endpoints.ts'

const keys = (count: number) => Array.from({ length: count }, (_, i) => instanceKeyOf({ id: `api-${i}` }))
const hashing = Balance.parse({ policy: 'ring_hash', hashPolicies: [{ field: 'header', name: 'x-user' }] })
const none = new Set<string>()

function update(instances: PeerInstances, all: string[], balance = defaultBalance, limits = defaultOutlierLimits): PeerInstances {
  instances.update({ weights: Object.fromEntries(all.map(key => [key, 1])), balance }, limits)
  return instances
}
const caller = (seed: number) => new PeerInstances(seeded(seed))
const used = ({ endpoints }: PeerInstances) => endpoints.map(({ id }) => id)

t.test('a key stays the same in all releases', async t => {
  t.equal(instanceKeyOf({ id: 'abc' }), 'ba7816bf8f01', 'it is the start of the SHA-256 of the ID')
})

t.test('without hashing, a caller uses a stable subset', async t => {
  const instances = update(caller(1), keys(1000))
  const before = used(instances)
  t.equal(before.length, peerInstanceLimits.subset, 'it has 32 of 1,000 instances')
  const after = used(
    update(
      instances,
      keys(1000).filter(key => key !== before[0]),
    ),
  )
  t.strictSame(after.slice(0, -1), before.slice(1), 'the loss of one changes no other')
  const ofAll = new Set(Array.from({ length: 30 }, (_, seed) => used(update(caller(seed), keys(100)))).flat())
  t.equal(ofAll.size, 100, '30 callers use all of 100 instances')
})

t.test('with hashing, all callers send a hash to the same one of all instances', async t => {
  const [one, other] = [1, 2].map(seed => update(caller(seed), keys(100), hashing))
  const picks = (instances: PeerInstances) => Array.from({ length: 2000 }, (_, i) => instances.pick(none, 1000, hashText(`user-${i}`))!.id)
  t.strictSame(picks(one!), picks(other!), 'two callers agree')
  t.ok(new Set(picks(one!)).size > 90, 'no subset applies')
})

t.test('up to half of the instances are ejected, unless MaxEjectionPercent is set', async t => {
  const ejected = (maxInstancePercent?: number) => {
    const { endpoints, outlier } = update(caller(1), keys(10), defaultBalance, { ...defaultOutlierLimits, maxInstancePercent })
    for (let i = 0; i < 5; i += 1) for (const each of endpoints) outlier.erred(each)
    return outlier.ejected
  }
  t.equal(ejected(), 5, 'by default')
  t.equal(ejected(20), 2, 'with 20%')
})

t.test('if every key is refused, the gateway chooses, and the service counts as reachable', async t => {
  const instances = update(caller(1), keys(3))
  for (const { id } of instances.endpoints) instances.outlier.failed(`${id}:0`, false)
  t.equal(instances.pick(none, 1000), undefined, 'no instance is picked')
  t.equal(instances.reaches, true, 'no failover begins')
})
