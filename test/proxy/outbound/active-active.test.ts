// A split that cannot serve gives its weight to the other splits of its service: `shop` in east, with its canary v2, and `shop` of the peer west.
import t, { type Test } from 'tap'
import { names, type UpstreamResource } from '../../../src/mesh/snapshot/snapshot.ts'
import { freePorts } from '../../support/free-ports.ts'
import { listening, startChainScene, subsets } from '../../support/scenes/chain-scene.ts'
import { apiId, apiSni, call, endpointAt, hasEndpoint, metricOf, until, upstreamOf } from '../../support/scenes/proxy-scene.ts'

async function start(t: Test) {
  const world = await startChainScene(t)
  const { scene } = world
  const { listen: _, ...inWest } = upstreamOf('api', 'http', apiSni, apiId)
  const tellWest = (more: Partial<UpstreamResource> = {}) =>
    scene.east.tell('web-sidecar-proxy', [['upstream', names.target('shop', 'shop.default.default.external.west'), { ...inWest, ...more }]])
  tellWest()
  world.tell([
    { Kind: 'service-resolver', Name: 'shop', DefaultSubset: 'v1', Subsets: subsets },
    { Kind: 'service-splitter', Name: 'shop', Splits: [{ Weight: 40 }, { Weight: 40, Peer: 'west' }, { Weight: 20, ServiceSubset: 'v2' }] },
  ])
  await listening(world)
  /** Returns how many of 200 calls each app has served, and how many have failed. */
  const spread = async (path = '/') => {
    const counts = { v1: 0, v2: 0, api: 0, failed: 0 }
    for (let i = 0; i < 200; i += 1) {
      const { status, body } = await call(world.port(), path, { method: 'POST' })
      counts[status === 200 ? (body.split(' ')[0] as 'api') : 'failed'] += 1
    }
    return counts
  }
  return { world, scene, tellWest, spread }
}

// The bounds are five standard deviations from the expected counts.
const isCanaryShare = (count: number) => count > 10 && count < 70

t.test('no call is lost when a peer dies, and the canary gets none of its weight', async t => {
  const { scene, spread } = await start(t)
  const before = await spread()
  t.ok(before.v1 > 40 && before.api > 40, 'both clusters serve')
  t.equal(
    await metricOf(scene.web, 'isthmus_proxy_peer_requests_total(?=.*peer="west".*2xx)'),
    before.api,
    "a metric counts the peer's calls",
  )
  const [closed] = (await freePorts(1)) as [number]
  scene.east.tell('web-sidecar-proxy', [['endpoints', 'api-endpoints', { endpoints: [endpointAt(closed)] }]])
  await hasEndpoint(scene.web, closed)
  const after = await spread()
  t.equal(after.failed, 0, 'not even the call that finds the gateway dead fails')
  t.ok(isCanaryShare(after.v2), `the canary keeps its 20%: ${after.v2} of 200`)
})

t.test('a local split without a healthy instance gives its weight to the peer, and gets it back', async t => {
  const { world, spread } = await start(t)
  world.health({ v1: false, v2: false })
  await until(async () => (await spread()).api === 200)
  world.health({ v1: true, v2: true })
  await until(async () => (await spread()).v1 > 40)
  t.equal((await spread()).failed, 0, 'no call fails')
})

t.test('splits whose calls fail give up their weight', async t => {
  const { spread } = await start(t)
  const { failed, api } = await spread('/bad')
  t.ok(failed >= 4 && failed < 40, `the local splits fail only their first calls and their trials: ${failed}`)
  t.equal(api, 200 - failed, 'the peer serves the others')
})

t.test('a denial moves no weight', async t => {
  const { world, scene, spread, tellWest } = await start(t)
  scene.west.tell('api-sidecar-proxy', [['intentions', 'api', { sources: [] }]])
  await until(async () => (await spread()).api === 0)
  t.ok((await spread()).failed > 40, "the peer's 403 reaches the callers")
  tellWest({ refusedCaller: 'web' })
  await until(async () => (await call(world.port(), '/')).body.includes('import'))
  t.ok((await spread()).failed > 40, 'so does the refusal of a call that no import allows')
})
