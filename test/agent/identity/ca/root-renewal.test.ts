// When a server renews a root that is due.
import t from 'tap'
import type { CaState } from '../../../../src/agent/identity/ca/ca-records.ts'
import { RootRenewal } from '../../../../src/agent/identity/ca/root-renewal.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { FakeClock } from '../../../support/fake-clock.ts'

t.test('a server that starts with an expired root renews it as soon as it leads', async t => {
  const clock = new FakeClock()
  let [isLeading, renewals] = [false, 0]
  const renewal = new RootRenewal({ clock, logger: silentLogger(), renew: async () => void (renewals += 1), isLeading: () => isLeading })
  const state = {
    configuration: { provider: 'consul', config: {} },
    settings: { rootTtlMs: 86_400_000 },
    active: { root: { notAfter: new Date(clock.nowMs()).toISOString() } },
  }
  renewal.follow(state as unknown as CaState)
  await clock.advance(500)
  t.equal(renewals, 0, 'not before it leads')
  isLeading = true
  await clock.advance(1000)
  t.equal(renewals, 1, 'within a second')
})
