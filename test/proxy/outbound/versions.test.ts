// A hash policy keeps each user in one version of `shop`. The proxy and its servers are real.
import t, { type Test } from 'tap'
import { Balance } from '../../../src/mesh/routing/balance-settings.ts'
import { listening, startChainScene, subsets } from '../../support/scenes/chain-scene.ts'
import { call, until } from '../../support/scenes/proxy-scene.ts'

const users = Array.from({ length: 60 }, (_, i) => `user-${i}`)
const byUser = { field: 'header', name: 'x-user' }

async function start(t: Test, ...hashPolicies: object[]) {
  const world = await startChainScene(t, { balance: Balance.parse({ policy: 'ring_hash', hashPolicies }) })
  const ask = (headers: Record<string, string> = {}) => call(world.port(), '/', { headers })
  /** Returns once the proxy uses the new weights. */
  const split = async (canary: number, ...more: object[]) => {
    const ResponseHeaders = { Set: { 'x-weight': `${canary}` } }
    const versions = [100 - canary - more.length, canary].map((Weight, i) => ({ Weight, ServiceSubset: `v${i + 1}`, ResponseHeaders }))
    world.tell([
      { Kind: 'service-resolver', Name: 'shop', Subsets: subsets },
      { Kind: 'service-splitter', Name: 'shop', Splits: [...versions, ...more] },
    ])
    await listening(world)
    await until(async () => (await ask()).headers['x-weight'] === `${canary}`)
  }
  const versionsOf = async (headers?: Record<string, string>) =>
    new Set(await Promise.all(Array.from({ length: 40 }, async () => (await ask(headers)).body)))
  const canaryUsers = async () => {
    const answers = await Promise.all(users.map(user => ask({ 'x-user': user })))
    return new Set(users.filter((_, i) => answers[i]!.body === 'v2'))
  }
  return { world, ask, split, versionsOf, canaryUsers }
}

t.test('a user stays in one version, and a higher weight moves users only towards it', async t => {
  const { split, versionsOf, canaryUsers } = await start(t, { field: 'source_ip', terminal: true }, byUser)
  await split(20)
  const first = await canaryUsers()
  t.ok(first.size >= 6 && first.size <= 18, `the canary has about a fifth of the users: ${first.size} of 60`)
  t.strictSame(await canaryUsers(), first, 'and always the same ones')
  await split(50)
  const later = await canaryUsers()
  t.ok(later.size > first.size && later.isSupersetOf(first), 'it keeps them when it gains more')
  t.equal((await versionsOf()).size, 2, 'calls without the key reach both versions, although their address has a hash')
  await split(49, { Weight: 1, Service: 'api', Peer: 'west' })
  t.ok((await versionsOf({ 'x-user': 'ann' })).size > 1, 'a splitter with another service ignores the hash')
})

t.test('one generated cookie chooses the version, reaches the app and is set', async t => {
  const { world, ask, split } = await start(t, { field: 'cookie', name: 'sid', generate: { ttlMs: 0, path: '' } })
  await split(50)
  for (let i = 0; i < 20; i++) {
    const { body, headers } = await ask({ cookie: 'a=b' })
    const cookie = headers['set-cookie']!.join().replace('; HttpOnly', '')
    t.equal(world.seen[body]!.at(-1)!.headers['cookie'], `${cookie}; a=b`, 'the next hop gets the cookie that the client gets')
    t.equal((await ask({ cookie })).body, body, 'the cookie leads to the same version')
  }
})

t.test('the stable version serves the users of a canary that is down, and they return to it', async t => {
  const { world, split, canaryUsers, versionsOf } = await start(t, byUser)
  await split(50)
  const before = await canaryUsers()
  world.health({ v2: false })
  await until(async () => (await canaryUsers()).size === 0)
  t.strictSame(await versionsOf(), new Set(['v1']), 'no call fails')
  world.health({ v2: true })
  await t.resolves(until(async () => (await canaryUsers()).symmetricDifference(before).size === 0))
})
