/** What the servers that do not lead say about the age of imported data. */
import t, { type Test } from 'tap'
import { toldFreshness } from '../../../../src/agent/mesh/peering/peering-freshness.ts'
import { SharedFreshness } from '../../../../src/agent/mesh/peering/shared-freshness.ts'
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import type { Term } from '../../../../src/agent/state/store/leader-election.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import type { Evidence, FreshnessFacts } from '../../../../src/mesh/peering/freshness.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { eventually } from '../../../support/until.ts'

const logger = silentLogger()

async function scene(t: Test, evidence: Evidence = 'digest') {
  const store = await openEmbeddedStore({ dir: undefined, logger })
  t.teardown(() => store.close())
  const [leading, other] = [new FakeClock(), new FakeClock()]
  const confirmed = { atMs: 1000, evidence }
  const stream = { openedMs: 0, lastHeartbeatMs: 1000, confirms: true }
  const facts: FreshnessFacts = { confirmed, contradictedMs: -Infinity, stream }
  const leader = new SharedFreshness({ store, known: () => new Map([['west', facts]]), clock: leading, logger })
  const follower = new SharedFreshness({ store, known: () => new Map(), clock: other, logger })
  t.teardown(() => [leader, follower].forEach(each => each.close()))
  const term: Term = { holds: true, number: 5, store }
  return { store, leading, other, leader, follower, term, seen: () => toldFreshness(follower.of('west'), other.monotonicMs()) }
}

void t.test('the others count on from the age that the leader knows, also when it has ended', async t => {
  const { leading, other, leader, follower, term, seen } = await scene(t)
  t.same(seen(), { state: 'STALE', ageMs: null, evidence: null })
  leader.start(term)
  await leading.advance(10_000)
  await eventually(() => follower.of('west') !== undefined)
  t.same(seen(), { state: 'FRESH', ageMs: 9000, evidence: 'digest' })
  leader.stop()
  await leading.advance(60_000)
  await other.advance(20_000)
  t.same(seen(), { state: 'FRESH', ageMs: 29_000, evidence: 'digest' })
  await other.advance(10_000)
  t.same(seen(), { state: 'STALE', ageMs: 39_000, evidence: 'digest' })
  t.equal(follower.of('north'), undefined)
})

void t.test('a record that comes late makes nothing look fresher', async t => {
  const { store, leading, other, leader, follower, term, seen } = await scene(t)
  other.setWallClock(other.nowMs() + 310_000)
  Object.defineProperty(store, 'lagMs', { value: 400_000 })
  leader.start(term)
  await leading.advance(10_000)
  await eventually(() => follower.of('west') !== undefined)
  t.same(seen(), { state: 'STALE', ageMs: 309_000, evidence: 'digest' })
})

void t.test('a server whose clock is 30 minutes ahead of the leader finds the data fresh', async t => {
  const { leading, other, leader, follower, term, seen } = await scene(t)
  other.setWallClock(other.nowMs() + 1_800_000)
  leader.start(term)
  await leading.advance(10_000)
  await eventually(() => follower.of('west') !== undefined)
  t.same(seen(), { state: 'FRESH', ageMs: 9000, evidence: 'digest' })
})

void t.test('without digests, the age of the last change says nothing about each service', async t => {
  const { leading, leader, follower, term, seen } = await scene(t, 'received')
  leader.start(term)
  await leading.advance(10_000)
  await eventually(() => follower.of('west') !== undefined)
  t.same(seen(), { state: 'STALE', ageMs: null, evidence: null })
})
