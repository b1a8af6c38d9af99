// The quota counters that workers share, and the limits of a mesh gateway.
import { EventEmitter } from 'node:events'
import { PassThrough } from 'node:stream'
import { mock } from 'node:test'
import t from 'tap'
import { silentLogger } from '../../src/lib/log.ts'
import type { GatewayPlan, GatewayRoute } from '../../src/mesh/plan/plan.ts'
import { ProxyCache } from '../../src/proxy/control/cache.ts'
import { GatewayQuotas } from '../../src/proxy/quotas/gateway-quotas.ts'
import { quotaKeyOf, QuotaCounters } from '../../src/proxy/quotas/quota-counters.ts'
import { SavedQuotas } from '../../src/proxy/quotas/saved-quotas.ts'
import type { Siblings } from '../../src/proxy/sockets/siblings.ts'
import { LimitReport } from '../../src/proxy/telemetry/limit-report.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { until } from '../support/until.ts'

t.test('a worker is charged what another one uses, until that one is gone', async t => {
  const toSecond: Siblings = { send: report => toFirst.onReport!(report) }
  const toFirst: Siblings = { send: () => {} }
  const [first, second] = [new QuotaCounters(toSecond), new QuotaCounters(toFirst)]
  const quotaKey = quotaKeyOf('web', 0.001, 10)
  first.spend(quotaKey, 10, performance.now())
  first.addActive(quotaKey, 1)
  await until('reported', async () => second.isFull(quotaKey, 1))
  t.ok(second.waitMs(quotaKey, performance.now()) > 0)
  toSecond.send = () => {}
  await until('expired', async () => !second.isFull(quotaKey, 1))
})

t.test('unused counters are dropped, and idle counters send no report', async t => {
  mock.timers.enable({ apis: ['setTimeout'] })
  t.teardown(() => mock.timers.reset())
  const reported: number[] = []
  const quotaCounters = new QuotaCounters({ send: ({ accounts }) => reported.push(accounts.length) })
  const [indebted, active] = [quotaKeyOf('web', 0.001, 1), quotaKeyOf('web')]
  quotaCounters.spend(indebted, 1, performance.now())
  quotaCounters.addActive(active, 1)
  for (let rate = 1; rate <= 1000; rate += 1) quotaCounters.spend(quotaKeyOf('former', rate, 1), 1, performance.now() - 2000)
  t.equal(quotaCounters.size <= 64, true, 'unused counters are dropped')
  t.equal(quotaCounters.waitMs(indebted, performance.now()) > 0, true, 'a counter in debt is kept')
  t.equal(quotaCounters.isFull(active, 1), true, 'a counter with an active call is kept')
  for (let second = 0; second < 9; second += 1) {
    if (second === 2) quotaCounters.addActive(active, -1)
    mock.timers.tick(1000)
  }
  t.strictSame(reported, [1002, 1, 0])
})

t.test('a connection counts from its handshake until the server closes it', async t => {
  const east = { scope: 'exported', peer: 'east' } as GatewayRoute
  const quotas = new GatewayQuotas(new QuotaCounters(), 60)
  quotas.update({
    self: { peerLimits: [{ peer: 'east', maxConnections: 1 }] },
    wan: new Map([['', east]]),
    lan: new Map(),
    guests: new Map(),
  } as unknown as GatewayPlan)
  const refused: number[] = []
  const servers = [0, 1, 2].map(i => {
    const [client, server] = [new PassThrough(), new EventEmitter()]
    t.ok(quotas.admit(east, client, false))
    quotas.verifyBy(server, east, client, () => refused.push(i))
    server.emit('data', Buffer.from([22, 3, 3]))
    return server
  })
  for (const server of servers) server.emit('data', Buffer.from([23, 3, 3]))
  t.strictSame(refused, [2], 'the third verified connection is refused')
  t.equal(quotas.admit(east, new PassThrough(), false), false, 'no further connection is admitted')
  for (const server of servers) server.emit('end')
  t.ok(quotas.admit(east, new PassThrough(), false))
})

t.test('a gateway reserves connections for each peer, and paces each direction', async t => {
  const [east, north] = ['east', 'north'].map(peer => ({ scope: 'exported', peer })) as [GatewayRoute, GatewayRoute]
  const quotas = new GatewayQuotas(new QuotaCounters(), 60)
  const update = (peerLimits: object[]) =>
    quotas.update({
      self: { peerLimits },
      wan: new Map(Object.entries({ east, north })),
      lan: new Map(),
      guests: new Map(),
    } as unknown as GatewayPlan)
  const fill = (route: GatewayRoute) =>
    Array.from({ length: 100 }, () => new EventEmitter()).filter(each => quotas.admit(route, each, true))
  update([])
  const open = [fill(east), fill(north)]
  t.strictSame(
    open.map(each => each.length),
    [40, 10],
  )
  for (const each of open.flat()) quotas.forget(each)
  const client = new EventEmitter()
  const pace = quotas.paceOf(east, client)
  update([
    { peer: '*', maxConnections: 3, bytesPerSecond: 1e6 },
    { peer: 'north', maxConnections: 5 },
  ])
  t.equal(fill(east).length, 3, 'the default limit applies to a peer without its own')
  t.equal(fill(north).length, 5, 'a limit for a peer replaces the default')
  t.equal(Math.round(pace(1_100_000, true, 0)), 1000, 'not yet at the expense of the peer')
  quotas.verify(east, client)
  t.strictSame([pace(600_000, true, 0), pace(1000, false, 0), quotas.paceOf(north, client)(1e9, true, 0)].map(Math.round), [500, 0, 0])
})

t.test("a gateway's connections to one peer leave the other one's reserve", async t => {
  const [east, north] = ['east', 'north'].map(peer => ({ scope: 'imported', peer })) as [GatewayRoute, GatewayRoute]
  const reached = new LimitReport(() => ({ count: 0 }))
  const quotas = new GatewayQuotas(new QuotaCounters(), 60, reached)
  const self = { peerLimits: [{ peer: '*', maxConnections: 1 }] }
  quotas.update({ self, wan: new Map(), lan: new Map(Object.entries({ east, north })), guests: new Map() } as unknown as GatewayPlan)
  const fill = (route: GatewayRoute) =>
    Array.from({ length: 100 }, () => quotas.admit(route, new EventEmitter(), false)).filter(Boolean).length
  t.equal(fill(east), 40, 'the first peer gets its reserve and the common half, whatever its quota for inbound calls')
  t.match(reached.read()[0], { limit: 'process-connections', peer: 'east', value: 60 }, 'the refusal is reported')
  t.equal(fill(north), 10, 'the other gets its reserve')
})

t.test('one address may use all connections to the servers, until another needs room', async t => {
  const servers = { scope: 'server', peer: '' } as GatewayRoute
  const quotas = new GatewayQuotas(new QuotaCounters(), 60)
  quotas.update({ self: {}, wan: new Map([['', servers]]), lan: new Map(), guests: new Map() } as unknown as GatewayPlan)
  const evicted: unknown[] = []
  const from = (remoteAddress: string) => Object.assign(new EventEmitter(), { remoteAddress })
  const admit = (client: EventEmitter) => quotas.admit(servers, client, false, other => evicted.push(other))
  const crowd = Array.from({ length: 60 }, (_, i) => from(`2001:db8::${i + 1}`)).filter(admit)
  t.equal(crowd.length, 45, "only the local cluster's reserve is withheld")
  t.ok(admit(from('192.0.2.1')), 'another address is admitted')
  t.strictSame(evicted, [crowd.at(-1)], 'only the newest connection of the crowd is closed')
  t.notOk(admit(from('2001:db8::1')), 'the crowd cannot take the place back')
})

t.test('processes that share a cache store the lowest level of each slow bucket', async t => {
  const cache = new ProxyCache(temporaryDirectory('quotas'), 'api', silentLogger())
  const [hourly, other, fast] = [quotaKeyOf('web', 5 / 3600, 5), quotaKeyOf('job', 5 / 3600, 5), quotaKeyOf('web', 1, 1)]
  const start = () => {
    const counters = new QuotaCounters()
    return { counters, saved: new SavedQuotas(counters, cache) }
  }
  const levels = () =>
    start()
      .counters.state()
      .tokens.map(([[name], left]) => `${name} ${Math.floor(left)}`)
  const [first, second] = [start(), start()]
  first.counters.spend(hourly, 4, performance.now())
  for (const each of [hourly, other, fast]) second.counters.spend(each, 1, performance.now())
  t.equal(cache.loadQuotas(), undefined, 'a call writes nothing')
  first.saved.close()
  second.saved.close()
  const stored = cache.loadQuotas()!
  t.equal(stored.tokens.length, 2, 'the fast bucket is not stored')
  t.strictSame(levels(), ['web 1', 'job 4'], 'the later write does not raise a level')
  cache.saveQuotas({ ...stored, savedAtMs: Date.now() - 1_800_000 })
  t.strictSame(levels(), ['web 3'], 'the buckets refill while the proxy is down')
  cache.saveQuotas({ ...stored, savedAtMs: Date.now() + 1_800_000 })
  t.strictSame(levels(), ['web 1', 'job 4'], 'a clock that was set back changes no level')
})
