// A stream builds only the parts that a change concerns, and its proxy holds the same as after a complete build.
import t, { type Test } from 'tap'
import { keys } from '../../../src/agent/catalog/keys.ts'
import { coalesceMs, Snapshots } from '../../../src/agent/snapshots/snapshots.ts'
import { resourceKey } from '../../../src/mesh/plan/plan.ts'
import { FakeClock, settle } from '../../support/fake-clock.ts'
import { east, World } from './world.ts'

const services = ['a', 'b', 'c', 'd']

async function scene(t: Test, proxyId: string) {
  const world = await World.open()
  const clock = new FakeClock()
  const snapshots = new Snapshots({ ...world.context, clock })
  const upstreams = services.flatMap((destinationName, i) =>
    ['', 'east'].map((destinationPeer, k) => ({
      destinationType: 'service',
      destinationName,
      destinationPeer,
      localBindPort: 9000 + 2 * i + k,
      meshGateway: {},
    })),
  )
  for (const name of services) await world.meshService(name)
  await world.meshService('web', { upstreams })
  await world.service({ service: 'gw', kind: 'mesh-gateway' })
  await world.peer('east', east)
  await world.exports([{ name: '*', peers: ['east'] }])
  const held = new Map<string, string>()
  const stream = snapshots.stream(proxyId, lines => {
    for (const line of lines) {
      if (line.kind === 'sync') continue
      if (line.value === null) held.delete(resourceKey(line))
      else held.set(resourceKey(line), line.version)
    }
  })!
  t.teardown(() => {
    stream.close()
    return world.close()
  })
  const sent = async () => {
    await settle()
    await clock.advance(coalesceMs)
    return Object.fromEntries(held)
  }
  const complete = () => Object.fromEntries(snapshots.snapshot(proxyId)!.value.map(each => [resourceKey(each), each.version]))
  return { world, sent, complete }
}

for (const proxyId of ['web-sidecar-proxy', 'gw']) {
  t.test(`${proxyId}: a change of one service reads no other`, async t => {
    const { world, sent, complete } = await scene(t, proxyId)
    const calls = t.capture(world.tables, 'connectInstances', world.tables.connectInstances.bind(world.tables))
    await world.check('up', 'critical', 'a-sidecar-proxy')
    await world.service({ service: 'a', id: 'another' })
    await world.entry({ kind: 'service-defaults', name: 'a', protocol: 'http' })
    const held = await sent()
    t.same(
      services.filter(name => calls.calls.some(({ args }) => args[0] === name)),
      ['a'],
    )
    t.strictSame(held, complete())
  })

  t.test(`${proxyId}: after any changes it holds the complete snapshot`, async t => {
    const { world, sent, complete } = await scene(t, proxyId)
    let state = 1
    const any = <T>(...list: T[]) => list[(state = (state * 48_271) % 0x7fffffff) % list.length]!
    const changes: ((name: string) => Promise<void>)[] = [
      name => world.check(name, any('passing', 'critical'), any(`${name}-sidecar-proxy`, 'web')),
      name => world.meshService(any(name, name, name.toUpperCase()), { meshGateway: { mode: any('local', 'remote', 'none') } }, any(1, 2)),
      name => world.delete(keys.service('n1', `${any(name, name.toUpperCase())}-sidecar-proxy`)),
      name => world.entry({ kind: 'service-defaults', name: any(name, 'web'), protocol: any('tcp', 'http') }),
      name => world.entry({ kind: 'service-resolver', name, redirect: { service: any('web', ...services) } }),
      name => world.delete(keys.configEntry('service-resolver', name)),
      name => world.entry({ kind: 'service-intentions', name: any('web', '*'), sources: [{ name, action: any('allow', 'deny') }] }),
      name => world.exports([{ name: any(name, '*'), peers: ['east'] }]),
      name => world.importedProxies('east', name, [{ wan: '198.51.100.1', status: any('passing', 'critical') }]),
      name => world.importedInstances('east', name, [any('passing', 'critical')]),
    ]
    for (let step = 0; step < 150; step += 1) {
      for (let left = any(1, 1, 3); left > 0; left -= 1) await any(...changes)(any(...services))
      t.strictSame(await sent(), complete(), `step ${step}`)
    }
  })
}
