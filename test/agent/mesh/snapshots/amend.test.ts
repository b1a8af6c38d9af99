// A stream builds only the parts that a change concerns, and its proxy holds the same as after a complete build.
import t, { type Test } from 'tap'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { coalesceMs, resourcesFor, Snapshots } from '../../../../src/agent/mesh/snapshots/snapshots.ts'
import { resourceKey } from '../../../../src/mesh/plan/plan.ts'
import type { SnapshotLine } from '../../../../src/mesh/snapshot/snapshot.ts'
import { nameLimits } from '../../../../src/wire/snapshots/name-subscriptions.ts'
import { FakeClock, settle } from '../../../support/fake-clock.ts'
import { east, World } from './world.ts'

const services = ['a', 'b', 'c', 'd']

async function scene(t: Test, proxyId: string, listed = services) {
  const world = await World.open()
  const clock = new FakeClock()
  const snapshots = new Snapshots({ ...world.context, clock })
  const upstreams = listed.flatMap((destinationName, i) =>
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
  const names = new Set<string>()
  const received: string[] = []
  let key = ''
  const onLines = (lines: SnapshotLine[]) => {
    for (const line of lines) {
      if (line.kind === 'sync') key = line.namesKey ?? key
      else if (line.value === null) held.delete(resourceKey(line))
      else held.set(resourceKey(line), line.version)
      if (line.kind !== 'sync') received.push(resourceKey(line))
    }
  }
  const stream = snapshots.stream(proxyId, onLines, { names: [] })!
  /** Adds each name, or drops it if it is subscribed. Returns the keys of the resources that were sent. */
  const toggle = (...all: string[]) => {
    const [add, drop] = [all.filter(each => !names.has(each)), all.filter(each => names.has(each))]
    for (const name of all) if (!names.delete(name)) names.add(name)
    received.length = 0
    if (!snapshots.changeNames({ key, add, drop })) throw new Error('the change was refused')
    return received.toSorted()
  }
  t.teardown(() => {
    stream.close()
    return world.close()
  })
  const sent = async () => {
    await settle()
    await clock.advance(coalesceMs)
    return Object.fromEntries(held)
  }
  const complete = () =>
    Object.fromEntries(resourcesFor(proxyId, { ...world.context, names }).reading.value.map(each => [resourceKey(each), each.version]))
  return { world, snapshots, sent, complete, toggle, key: () => key }
}

for (const proxyId of ['web-sidecar-proxy', 'gw']) {
  t.test(`${proxyId}: a change of one service reads no other`, async t => {
    const { world, sent, complete } = await scene(t, proxyId)
    const calls = t.capture(world.tables, 'connectInstances', world.tables.connectInstances.bind(world.tables))
    await world.check('up', 'critical', 'a-sidecar-proxy')
    await world.service({ service: 'a', id: 'another' })
    // A gateway builds its whole snapshot when the protocol of an exported service changes.
    await world.entry({ kind: 'service-defaults', name: 'a', protocol: proxyId === 'gw' ? 'tcp' : 'http' })
    const held = await sent()
    t.same(
      services.filter(name => calls.calls.some(({ args }) => args[0] === name)),
      ['a'],
    )
    t.strictSame(held, complete())
  })

  t.test(`${proxyId}: after any changes it holds the complete snapshot`, async t => {
    const { world, sent, complete, toggle } = await scene(t, proxyId, ['a', 'b'])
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
      name =>
        world.entry({
          kind: 'proxy-defaults',
          config: { protocol: any('tcp', 'tcp', 'http'), envoy_prometheus_bind_addr: `${name}:9102` },
          meshGateway: { mode: any('local', 'local', 'none') },
        }),
      name => world.exports([{ name: any(name, '*'), peers: ['east'] }]),
      name => world.importedProxies('east', name, [{ wan: '198.51.100.1', status: any('passing', 'critical') }]),
      name => world.importedInstances('east', name, [any('passing', 'critical')]),
      async name => void toggle(name),
      async name => void toggle(`${name}?peer=east`, `240.0.0.${any(1, 2, 3, 4)}`),
    ]
    for (let step = 0; step < 150; step += 1) {
      for (let left = any(1, 1, 3); left > 0; left -= 1) await any(...changes)(any(...services))
      t.strictSame(await sent(), complete(), `step ${step}`)
    }
  })
}

t.test('a change of names builds and sends only the resources of these names', async t => {
  const { world, sent, complete, toggle } = await scene(t, 'web-sidecar-proxy', ['a'])
  await world.entry({ kind: 'service-resolver', name: 'alias', redirect: { service: 'c' } })
  await world.meshService('alias')
  toggle('b')
  await sent()
  const calls = t.capture(world.tables, 'connectInstances', world.tables.connectInstances.bind(world.tables))
  t.match(toggle('c'), [/^endpoints\//, 'name/c', 'upstream/c'], 'a service brings three resources')
  t.strictSame(toggle('absent'), ['name/absent'], 'an unknown name brings one')
  t.strictSame(toggle('alias'), ['name/alias', 'upstream/alias'], 'shared endpoints are not sent again')
  t.strictSame(toggle('c'), ['name/c', 'upstream/c'], 'they stay while another name needs them')
  await world.meshService('absent')
  const held = await sent()
  t.ok(held['upstream/absent'], 'a refused name follows its service')
  t.strictSame(
    calls.calls.filter(({ args }) => ['a', 'b'].includes(args[0])),
    [],
    'no other name is built again',
  )
  t.strictSame(held, complete())
})

t.test('names are still watched after many changes', async t => {
  const { world, sent, complete, toggle } = await scene(t, 'web-sidecar-proxy', [])
  toggle('a')
  for (let i = 0; i < 200; i++) toggle(`absent-${i}`)
  await world.check('up', 'critical', 'a-sidecar-proxy')
  await world.meshService('absent-199')
  t.strictSame(await sent(), complete())
})

t.test('a change of names needs the current key, and stays within the limit', async t => {
  const { snapshots, toggle, key } = await scene(t, 'web-sidecar-proxy', [])
  const used = key()
  toggle('a')
  const tooMany = Array.from({ length: nameLimits.count }, (_, i) => `s${i}`)
  t.notOk(snapshots.changeNames({ key: used, add: ['b'], drop: [] }), 'a used key')
  t.notOk(snapshots.changeNames({ key: key(), add: tooMany, drop: [] }), 'too many names')
  t.notOk(snapshots.changeNames({ key: key(), add: tooMany, drop: ['b'] }), 'room made by a name that is not subscribed')
  t.notOk(snapshots.changeNames({ key: key(), add: ['?all'], drop: [] }), 'a reserved name')
  t.ok(snapshots.changeNames({ key: key(), add: tooMany, drop: ['a'] }), 'as many as the limit')
})
