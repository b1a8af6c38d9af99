/** The election of the server that does upkeep: one at a time, and one that was replaced writes nothing. */
import t, { type Test } from 'tap'
import { openEmbeddedStore } from '../../../../src/agent/state/store/embedded.ts'
import type { Op, Store } from '../../../../src/agent/state/store/store.ts'
import { LeaderElection } from '../../../../src/agent/state/store/leader-election.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { FakeClock, passTime } from '../../../support/fake-clock.ts'
import { eventually } from '../../../support/until.ts'

const logger = silentLogger()
const put = (key: string): Op => ({ op: 'put', key, value: Buffer.from('{}') })

interface Scene {
  store: Store
  clock: FakeClock
  server: (name: string, isAlone?: boolean) => Promise<LeaderElection>
  /** Lets time pass in steps, so that the store can keep up with it. */
  pass: (ms: number) => Promise<void>
}

async function scene(t: Test): Promise<Scene> {
  const clock = new FakeClock()
  const store = await openEmbeddedStore({ dir: undefined, logger, clock })
  t.teardown(() => store.close())
  return {
    store,
    clock,
    async server(name, isAlone = false) {
      const leadership = new LeaderElection({ store, key: 'upkeep', server: name, isAlone, clock, logger })
      await leadership.start()
      return leadership
    },
    pass: ms => passTime(clock, store, ms),
  }
}

t.test('one server is elected, and the next one when it leaves', async t => {
  const { store, server, pass } = await scene(t)
  const [one, two] = [await server('one'), await server('two')]
  t.equal((await one.store.txn({ ops: [put('a')] })).ok, true)
  await t.rejects(two.store.txn({ ops: [put('b')] }), { code: 'unavailable', message: /another server is the leader/ })
  t.equal(Buffer.from((await store.get('upkeep'))!.value).toString(), '{"server":"one"}')
  await pass(60_000)
  t.equal((await one.store.txn({ ops: [put('a')] })).ok, true, 'it is renewed')
  await one.close()
  await pass(1000)
  await eventually(() => two.fence !== undefined)
  t.equal((await two.store.txn({ ops: [put('b')] })).ok, true)
  await t.rejects(one.store.txn({ ops: [put('a')] }), { code: 'unavailable' })
  await two.close()
})

t.test('a server that was silent for too long writes nothing, though it does not know that it was replaced', async t => {
  const { store, server, pass } = await scene(t)
  const one = await server('one')
  const { fence } = one
  const entry = await store.get('upkeep')
  // The process stands still while its lease ends and another is elected.
  await store.txn({ ops: [{ op: 'delete', key: 'upkeep' }] })
  const two = await server('two')
  t.same(one.fence, fence)
  await t.rejects(one.store.txn({ ops: [put('late')] }), { code: 'unavailable' })
  t.equal(await store.get('late'), undefined)
  t.not((await store.get('upkeep'))!.modRevision, entry!.modRevision)
  await pass(30_000)
  t.equal((await two.store.txn({ ops: [put('b')] })).ok, true)
  await Promise.all([one.close(), two.close()])
})

t.test('what was begun in a term writes nothing after it, even if the same server is elected again', async t => {
  const { store, server } = await scene(t)
  const one = await server('one')
  const first = one.term!
  t.equal((await first.store.txn({ ops: [put('a')] })).ok, true)
  await store.txn({ ops: [{ op: 'delete', key: 'upkeep' }] })
  await t.rejects(first.store.txn({ ops: [put('b')] }), { code: 'unavailable' })
  t.equal(first.holds, false)
  await eventually(() => one.term !== undefined)
  t.ok(one.term!.number > first.number)
  t.equal((await one.term!.store.txn({ ops: [put('c')] })).ok, true)
  await t.rejects(first.store.txn({ ops: [put('d')] }), { code: 'unavailable' })
  t.same(await store.get('b'), undefined, "the write after the term's end is not stored")
  t.same(await store.get('d'), undefined, "the old term's write after the re-election is not stored")
  await one.close()
})

t.test('a process that stood still for longer than its lease knows that its term may be over', async t => {
  const { server, clock } = await scene(t)
  const one = await server('one')
  const { term } = one
  clock.setWallClock(clock.nowMs() + 20_000)
  t.same(one.fence, undefined, 'the server has no fence')
  t.same(term!.holds, false, 'its term no longer holds')
  await t.rejects(term!.store.txn({ ops: [put('a')] }), { code: 'unavailable' })
  await one.close()
})

t.test('the next server is elected at once when the store says that the elected one has ended', async t => {
  const { server } = await scene(t)
  const [one, two] = [await server('one'), await server('two')]
  await one.resign()
  // No time passes on the clock of this test.
  await eventually(() => two.fence !== undefined)
  await two.close()
})

t.test('a conflict with the conditions of a caller is the one that it expects', async t => {
  const { server } = await scene(t)
  const { store, close } = await server('one').then(leadership => ({ store: leadership.store, close: () => leadership.close() }))
  t.equal((await store.txn({ compare: [{ key: 'a', modRevision: 7 }], ops: [put('a')] })).ok, false)
  t.equal((await store.txn({ compare: [{ key: 'a', modRevision: 0 }], ops: [put('a')], early: true })).ok, true)
  await close()
})

t.test('the only server takes over from the process before it at once, and a restore does not end its election', async t => {
  const { store, server } = await scene(t)
  await server('one')
  const next = await server('one', true)
  t.equal((await next.store.txn({ ops: [put('a')] })).ok, true)
  await store.txn({ ops: [{ op: 'delete-prefix', prefix: '' }] })
  t.equal((await next.store.txn({ ops: [put('b')] })).ok, true)
  t.ok(await store.get('b'))
  await next.close()
})
