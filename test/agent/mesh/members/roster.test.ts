/** Whom force-leave removes. */
import t from 'tap'
import { Liveness } from '../../../../src/agent/mesh/members/liveness.ts'
import { Roster } from '../../../../src/agent/mesh/members/roster.ts'
import { silentLogger } from '../../../../src/lib/log.ts'
import { FakeClock } from '../../../support/fake-clock.ts'
import { memberScene } from '../../../support/scenes/member-scene.ts'

t.test('a connected node stays, unless it is removed by its id', async t => {
  const clock = new FakeClock()
  const scene = await memberScene({ clock })
  const liveness = new Liveness({ ...scene, clock, logger: silentLogger() })
  t.teardown(async () => {
    liveness.close()
    await scene.close()
  })
  const disconnected: string[] = []
  const roster = new Roster({ ...scene, liveness, disconnect: id => disconnected.push(id), logger: silentLogger() })
  const listed = () => roster.list().map(({ id, name, state }) => `${name} ${id === first.id ? 1 : 2} ${state}`)
  const first = await scene.admit('app-1')
  await liveness.left(first)
  await clock.advance(1000)
  const second = await scene.admit('APP-1')
  liveness.connected(second)
  t.strictSame(listed(), ['APP-1 2 alive'], 'the node that has the name now')

  t.equal(await roster.forceLeave('app-1', false), true)
  t.equal(scene.members.get(second.id)?.state, 'alive')
  t.equal(await roster.forceLeave('app-1', true), true)
  t.strictSame([scene.members.get(first.id), listed()], [undefined, ['APP-1 2 alive']], 'the replaced node is removed')
  await t.rejects(roster.forceLeave('app-1', true), {
    message: `the node APP-1 is connected; to remove it anyway, give its id: isthmus force-leave --prune ${second.id}`,
  })
  t.equal(await roster.forceLeave(second.id.toUpperCase(), true), true)
  t.strictSame(listed(), [], 'no member is left')
  t.strictSame(disconnected, [first.id, second.id], 'both nodes were disconnected')
  t.equal(await roster.forceLeave('app-1', true), false)
})

t.test('by the name of this server, the nodes are removed that had it before', async t => {
  const clock = new FakeClock()
  const scene = await memberScene({ clock })
  const liveness = new Liveness({ ...scene, clock, logger: silentLogger() })
  t.teardown(async () => {
    liveness.close()
    await scene.close()
  })
  const former = await scene.admit('s3')
  await liveness.left(former)
  await clock.advance(1000)
  const own = await scene.admit('s3')
  const roster = new Roster({ ...scene, view: { ownId: own.id }, liveness, disconnect() {}, logger: silentLogger() })
  t.equal(await roster.forceLeave('s3', true), true)
  t.equal(scene.members.get(former.id), undefined, 'the former node of that name is removed')
  t.equal(scene.members.get(own.id)?.name, 's3', "the server's own node stays")
  t.equal(await roster.forceLeave('s3', true), false)
})
