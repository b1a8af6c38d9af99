/** A server that shared a store with others and is alone again: the record that it had among them goes, those of the others stay. */
import { randomUUID } from 'node:crypto'
import t from 'tap'
import { Liveness } from '../../../../src/agent/mesh/members/liveness.ts'
import { Member, putMember } from '../../../../src/agent/mesh/members/members.ts'
import { serverView } from '../../../../src/agent/mesh/members/server-view.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { memberScene } from '../../../support/scenes/member-scene.ts'
import { eventually } from '../../../support/until.ts'

t.test('a server that is alone again is no lost member of its own cluster', async t => {
  const clock = new FakeClock()
  const scene = await memberScene({ clock })
  const own = { id: randomUUID(), node: 's1' }
  const servers = { own, isAlone: true, isLeading: true, isAlive: () => true, list: () => ({ value: [] }) }
  const liveness = new Liveness({ ...scene, view: serverView(servers, scene.store), clock, logger: silentLogger() })
  t.teardown(async () => {
    liveness.close()
    await scene.close()
  })
  const facts = { joinedAt: clock.nowMs(), changedAt: clock.nowMs(), state: 'failed' }
  const restored = [
    { id: 'former-id', name: 'S1', isServer: true },
    { id: 'other-id', name: 's2', isServer: true },
    { id: 'client-id', name: 's1', isServer: false },
  ]
  await scene.catalog.register({ id: own.id, node: own.node, address: '127.0.0.1', service: { id: 'web', service: 'web' } })
  const { revision } = await scene.store.txn({ ops: restored.flatMap(each => putMember(Member.parse({ ...facts, ...each }))) })
  await scene.tables.reached(revision)
  await clock.advance(1000)
  await eventually(() => scene.members.get('former-id') === undefined)
  t.same([...scene.members.values()].map(({ id }) => id).toSorted(), ['client-id', 'other-id'])
  t.equal(scene.tables.instances('web').value.length, 1, 'what runs on it stays')
})
