// A caller uses a drained target only if no other one serves the call. The proxy and its servers are real.
import type { ServerResponse } from 'node:http'
import t, { type Test } from 'tap'
import { LastResort, lastResortLimits, ranks } from '../../../src/mesh/balance/last-resort.ts'
import { listening, startChainScene, subsets, type ChainScene } from '../../support/scenes/chain-scene.ts'
import { call, until } from '../../support/scenes/proxy-scene.ts'

const resolver = { Kind: 'service-resolver', Name: 'shop', DefaultSubset: 'v1', Subsets: subsets }
const failover = [{ ...resolver, Failover: { v1: { ServiceSubset: 'v2' } } }]

async function start(t: Test, ...chain: Parameters<ChainScene['tell']>) {
  const world = await startChainScene(t)
  world.tell(...chain)
  await listening(world)
  const ask = () => call(world.port(), '/', { method: 'POST', body: 'x' }).then(({ status, body }) => (status === 200 ? body : `${status}`))
  const askAll = async (count: number) => {
    const answers: string[] = []
    while (answers.length < count) answers.push(await ask())
    return answers
  }
  return { ...world, ask, askAll }
}

t.test('calls leave a drained target, and return to it while the other one is down', async t => {
  const { askAll, ask, ...world } = await start(t, failover, { v1: 'drained' })
  t.strictSame(new Set(await askAll(10)), new Set(['v2']))
  world.health({ v2: false })
  await t.resolves(until(async () => (await ask()) === 'v1'))
})

for (const status of [503, 500]) {
  t.test(`calls stay at a drained target if the other one answers ${status}`, async t => {
    const { askAll, apps } = await start(t, failover, { v1: 'drained' })
    apps['v2']!.removeAllListeners('request').on('request', (_, response: ServerResponse) => response.writeHead(status).end())
    const served = (await askAll(100)).filter(each => each === 'v1').length
    t.ok(served >= 80, `the drained target serves ${served} of 100 calls`)
  })
}

t.test('a drained standby gets moves and retries only once the home fails a quarter of its calls', async t => {
  const router = { Kind: 'service-router', Name: 'shop', Routes: [{ Destination: { NumRetries: 1, RetryOnStatusCodes: [503] } }] }
  for (const entries of [failover, [...failover, router]]) {
    const { askAll, apps } = await start(t, entries, { v2: 'drained' })
    let [calls, period] = [0, 7]
    apps['v1']!.removeAllListeners('request').on('request', (_, response: ServerResponse) =>
      response.writeHead(++calls % period === 0 ? 503 : 200).end('v1'),
    )
    t.notOk((await askAll(150)).includes('v2'), 'none while every seventh call fails')
    period = 1
    t.ok((await askAll(30)).includes('v2'), 'some when all fail')
  }
})

t.test('calls stay if the other target is a last resort, too', async t => {
  for (const v2 of ['stopping', 'denies']) {
    const { askAll } = await start(t, failover, { v1: 'drained', v2 })
    t.strictSame(new Set(await askAll(10)), new Set(['v1']), v2)
  }
})

t.test('a target whose drain has just ended takes all calls of a drained one', async t => {
  const { ask, askAll, ...world } = await start(t, failover, { v1: 'drained', v2: 'drained' })
  world.tell(failover, { v1: 'drained' })
  await until(async () => (await ask()) === 'v2')
  t.strictSame(new Set(await askAll(30)), new Set(['v2']))
})

t.test('a target that denies the caller keeps its own calls', async t => {
  const { askAll } = await start(t, failover, { v1: 'denies' })
  t.strictSame(new Set(await askAll(10)), new Set(['v1']))
})

t.test('a canary gets no calls of a drained split', async t => {
  const Splits = [{ Weight: 50 }, { Weight: 50, ServiceSubset: 'v2' }]
  const { ask } = await start(t, [resolver, { Kind: 'service-splitter', Name: 'shop', Splits }], { v1: 'drained' })
  await t.resolves(until(async () => (await ask()) === 'v1'))
})

t.test('a split without a subset takes over the calls of a drained one', async t => {
  const Splits = [{ Weight: 10 }, { Weight: 90, ServiceSubset: 'v2' }]
  const { askAll } = await start(t, [resolver, { Kind: 'service-splitter', Name: 'shop', Splits }], { v2: 'drained' })
  t.strictSame(new Set(await askAll(20)), new Set(['v1']))
})

t.test('calls return gradually after a drain, and at once after a stop', async t => {
  const returned = (cause: string, afterMs: number) => {
    const target = new LastResort()
    target.update(cause, 0)
    target.update(undefined, 1000)
    return Array.from({ length: 100 }, (_, i) => i / 100).filter(point => target.rankFor(point, 1000 + afterMs) === ranks.regular).length
  }
  t.equal(returned('drained', 0), 0, 'none at the end of the drain')
  t.equal(returned('drained', lastResortLimits.returnMs / 4), 25, 'a quarter after a quarter of the time')
  t.equal(returned('drained', lastResortLimits.returnMs), 100, 'all at its end')
  t.equal(returned('stopping', 0), 100, 'all after a stop')
})
