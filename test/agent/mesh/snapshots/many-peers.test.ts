// A change of one peer costs a hub what it touches, and its proxies hold the same as after a complete build.
import t, { type Test } from 'tap'
import { keys } from '../../../../src/agent/state/catalog/keys.ts'
import { coalesceMs, Snapshots } from '../../../../src/agent/mesh/snapshots/snapshots.ts'
import { Peering } from '../../../../src/mesh/peering/peering.ts'
import { resourceKey } from '../../../../src/mesh/plan/plan.ts'
import { FakeClock, settle } from '../../../support/fake-clock.ts'
import { World } from './world.ts'

const peers = ['p1', 'p2', 'p3', 'p4']
/** With it, the gateway terminates TLS. */
const router = { kind: 'service-router', name: 'api', routes: [{ match: { http: { pathPrefix: '/v1' } } }] } as const
const domainOf = (peer: string) => `bbbbbbbb-0000-0000-0000-00000000000${peer[1]}.consul`

async function hub(t: Test, proxyId: string) {
  const world = await World.open()
  const clock = new FakeClock()
  const snapshots = new Snapshots({ ...world.context, clock })
  await world.meshService('api')
  await world.service({ service: 'gw', kind: 'mesh-gateway' })
  for (const peer of peers) await world.peer(peer, domainOf(peer))
  await world.exports([{ name: 'api', peers }])
  const held = new Map<string, string>()
  const sentKinds: string[] = []
  const stream = snapshots.stream(proxyId, lines => {
    for (const line of lines) {
      if (line.kind === 'sync') continue
      sentKinds.push(line.kind)
      if (line.value === null) held.delete(resourceKey(line))
      else held.set(resourceKey(line), line.version)
    }
  })!
  t.teardown(() => {
    stream.close()
    return world.close()
  })
  /** Returns the kinds of the resources that the change has sent. */
  const sentFor = async (change: () => Promise<unknown>) => {
    sentKinds.length = 0
    await change()
    await settle()
    await clock.advance(coalesceMs)
    return sentKinds.toSorted()
  }
  /** Like the importer, it also writes the roots into the peering. */
  const rotate = async (peer: string, pem: string) => {
    await world.put(keys.peering(peer), Peering.parse({ id: `id-${peer}`, name: peer, state: 'ESTABLISHING', peerCaPems: [pem] }))
    await world.put(keys.trustBundle(peer), { peer, trustDomain: domainOf(peer), rootPems: [pem], exportedPartition: '' })
  }
  const complete = () => new Map(snapshots.snapshot(proxyId)!.value.map(each => [resourceKey(each), each.version]))
  return { world, stream, held, sentFor, rotate, complete }
}

for (const [proxyId, ofNewPeer] of [
  ['api-sidecar-proxy', ['roots', 'self']],
  ['gw', ['exported', 'roots', 'self']],
] as const) {
  t.test(`${proxyId}: a rotation reads no other peer, and resends one resource`, async t => {
    const { world, sentFor, rotate } = await hub(t, proxyId)
    const reads = t.capture(world.tables, 'trustBundle', world.tables.trustBundle.bind(world.tables))
    t.same(await sentFor(() => rotate('p3', 'new pem')), ['roots'], 'the resources that were sent')
    t.same([...new Set(reads.calls.map(({ args }) => args[0]))], ['p3'], 'the bundles that were read')
  })

  t.test(`${proxyId}: one more peer reads no other peer, and resends nothing of the others`, async t => {
    const { world, sentFor } = await hub(t, proxyId)
    const reads = t.capture(world.tables, 'trustBundle', world.tables.trustBundle.bind(world.tables))
    const join = () => world.peer('p5', domainOf('p5')).then(() => world.exports([{ name: 'api', peers: [...peers, 'p5'] }]))
    t.same(await sentFor(join), ofNewPeer, 'the resources that were sent')
    t.same([...new Set(reads.calls.map(({ args }) => args[0]))], ['p5'], 'the bundles that were read')
  })

  t.test(`${proxyId}: one share reads no other peer`, async t => {
    const { world, held, sentFor, complete } = await hub(t, proxyId)
    await sentFor(() => world.peer('p0', domainOf('p0')))
    const reads = t.capture(world.tables, 'trustBundle', world.tables.trustBundle.bind(world.tables))
    await sentFor(() => world.exports([{ name: 'api', peers: [...peers, 'p0'] }]))
    t.same([...new Set(reads.calls.map(({ args }) => args[0]))], ['p0'], 'the bundles that were read')
    t.strictSame(Object.fromEntries(held), Object.fromEntries(complete()), 'the snapshot')
  })

  t.test(`${proxyId}: after any changes of peers it holds the complete snapshot`, async t => {
    const { world, held, sentFor, rotate, complete } = await hub(t, proxyId)
    let state = 1
    const any = <T>(...list: T[]) => list[(state = (state * 48_271) % 0x7fffffff) % list.length]!
    const setState = (name: string) =>
      world.put(keys.peering(name), Peering.parse({ id: `id-${name}`, name, state: any('ESTABLISHING', 'DELETING', 'TERMINATED') }))
    const changes: ((peer: string) => Promise<void>)[] = [
      peer => rotate(peer, any('one pem', 'other pem')),
      setState,
      peer => world.delete(any(keys.peering(peer), keys.trustBundle(peer))),
      peer => world.exports([{ name: any('api', '*', 'other'), peers: any(peers, [peer]) }]),
      peer => world.exports(['API', 'other'].map(name => ({ name, peers: peers.filter(each => each === peer || any(true, false)) }))),
      () => world.entry({ kind: 'service-defaults', name: 'api', protocol: any('http', 'tcp') }),
      () =>
        any(
          () => world.entry(router),
          () => world.delete(keys.configEntry(router.kind, 'api')),
        )(),
      () => world.check('up', any('passing', 'critical'), 'api-sidecar-proxy'),
      peer => world.entry({ kind: 'service-intentions', name: 'api', sources: [{ name: 'web', peer, action: 'allow' }] }),
      peer => world.peer(peer, domainOf(peer)),
      peer => world.importedProxies(peer, any('db', 'cache'), [{ wan: '192.0.2.1', status: any('passing', 'critical') }]),
    ]
    await world.meshService('other')
    for (let step = 0; step < 400; step += 1) {
      await sentFor(async () => {
        for (let left = any(1, 1, 3); left > 0; left -= 1) await any(...changes)(any(...peers))
      })
      t.strictSame(Object.fromEntries(held), Object.fromEntries(complete()), `step ${step}`)
    }
  })
}

t.test('a change that was flushed is not built again', async t => {
  const { world, stream, sentFor } = await hub(t, 'api-sidecar-proxy')
  const reads = t.capture(world.tables, 'trustBundle', world.tables.trustBundle.bind(world.tables))
  await sentFor(async () => {
    await world.put(keys.trustBundle('p3'), { peer: 'p3', trustDomain: domainOf('p3'), rootPems: ['new pem'], exportedPartition: '' })
    stream.flush()
  })
  t.equal(reads.calls.length, 1, 'reads of the bundle')
})

t.test('a change of the exports or intentions wakes only the readers for the peers that it concerns', async t => {
  const world = await World.open()
  t.teardown(() => world.close())
  const { tables } = world
  const woken = new Set<string>()
  for (const peer of peers) {
    const topics = [...tables.exportsFor(peer).topics, ...tables.intentionsFor(peer).topics]
    tables.subscribe(
      () => topics,
      () => woken.add(peer),
    )
  }
  const wokenBy = async (change: Promise<void>) => {
    await change
    await settle()
    const found = [...woken].sort()
    woken.clear()
    return found
  }
  const allow = (...allowed: string[]) => ({
    kind: 'service-intentions' as const,
    name: 'api',
    sources: ['p1', 'p2'].map(peer => ({ name: 'web', peer, action: allowed.includes(peer) ? ('allow' as const) : ('deny' as const) })),
  })
  t.same(await wokenBy(world.exports([{ name: 'api', peers: ['p1', 'p2'] }])), ['p1', 'p2'], 'the first exports')
  t.same(await wokenBy(world.exports([{ name: 'api', peers: ['p2', 'p3'] }])), ['p1', 'p3'], 'one removed and one added')
  t.same(await wokenBy(world.exports([{ name: '*', peers: ['p2', 'p3'] }])), ['p2', 'p3'], 'another name')
  t.same(await wokenBy(world.entry(allow('p1'))), ['p1', 'p2'], 'the first intentions')
  t.same(await wokenBy(world.entry(allow('p1', 'p2'))), ['p2'], 'another action')
  t.same(await wokenBy(world.entry({ ...allow('p1', 'p2'), jwt: { providers: [{ name: 'okta' }] } })), ['p1', 'p2'], 'a token for all')
  t.same(await wokenBy(world.delete(keys.configEntry('service-intentions', 'api'))), ['p1', 'p2'], 'deleted intentions')
  t.same(await wokenBy(world.delete(keys.configEntry('exported-services', 'default'))), ['p2', 'p3'], 'deleted exports')
})
