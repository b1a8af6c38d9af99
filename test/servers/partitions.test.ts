/** Admin partitions on three servers with a real etcd. team-a dials a partner cluster, team-b accepts it. */
import { connect, createServer, type AddressInfo } from 'node:net'
import t from 'tap'
import { skipWithoutEtcd } from '../support/etcd.ts'
import { freePorts } from '../support/free-ports.ts'
import { ownNow } from '../support/own-time.ts'
import { ClusterProcess, until } from '../support/processes.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { admit, outcome, peer, reach, reachesState, Tenant, upstreamsTo } from '../support/scenes/tenant.ts'
import { ask, leaderOf, startIsthmus, stopCluster } from './clusters.ts'
import { loopbackHost, type HostedProcess } from './hosts.ts'
import { checkSpeed } from '../support/speed.ts'

const skip = skipWithoutEtcd
const keyCount = process.env['ISTHMUS_DEEP'] === '1' ? 60_000 : 6000
t.setTimeout(600_000)

void t.test('partitions on several servers', { skip }, async t => {
  const directory = temporaryDirectory('partitions')
  const hosts = [71, 72, 73].map(last => loopbackHost(last))
  const [east, west] = await Promise.all([
    startIsthmus({ hosts, etcdHosts: [loopbackHost(70)], directory, settings: { datacenter: 'east', acl: { default_policy: 'deny' } } }),
    ClusterProcess.startInsecure('west'),
  ])
  const leader = () => until('a server leads', () => leaderOf(east))
  const followers = async () => {
    const leading = await leader()
    return east.servers.filter(each => each !== leading && !each.hasEnded)
  }
  const addressOf = ({ host }: HostedProcess) => ({ host: host.address, port: east.http })
  const first = await leader()
  const follower = (await followers())[0]!
  const [a, b, partner] = await Promise.all([
    Tenant.start(addressOf(follower), 'team-a'),
    Tenant.start(addressOf(follower), 'team-b'),
    Tenant.start({ port: west.ports.http }),
  ])
  // The proxies of team-a name a balancer, which takes the first leader for as long as that lives.
  const balancer = createServer(near => {
    const far = connect(addressOf(first.hasEnded ? follower : first))
    for (const [from, to] of [[near, far] as const, [far, near] as const]) from.on('error', () => to.destroy()).pipe(to)
  })
  await new Promise<void>(resolve => balancer.listen(0, '127.0.0.1', resolve))
  t.teardown(async () => {
    await Promise.all([a, b, partner, west].map(each => each.stop()))
    await stopCluster(east)
    balancer.close()
  })
  const ports = await freePorts(2)
  await Promise.all([peer([partner, 'one'], [a, 'partner']), peer([b, 'partner'], [partner, 'two'])])
  await Promise.all([a, b].flatMap(team => [team.exports(['partner'], 'api'), admit(team, 'partner')]))
  a.server = { port: (balancer.address() as AddressInfo).port }
  await Promise.all([
    ...[a, b].flatMap(team => [team.gateway(), team.service('api')]),
    partner.service('web', [...upstreamsTo('one', [ports[0]!]), ...upstreamsTo('two', [ports[1]!])]),
  ])
  a.server = addressOf(follower)
  await reach(ports, ['team-a', 'team-b'])

  /** Changes what the partner exports, and waits until each server has that in both partitions, and calls it fresh. */
  async function importsAtEachServer(tag: string): Promise<void> {
    await partner.api('PUT', '/v1/catalog/register', { Node: 'host', Address: '127.0.0.1', Service: { Service: 'plain', Tags: [tag] } })
    for (const server of east.servers.filter(each => !each.hasEnded)) {
      for (const { partition } of [a, b]) {
        await until(`${server.name} has ${tag} in ${partition}`, async () => {
          const { json } = await ask(east, server, `/v1/health/service/plain?peer=partner&partition=${partition}`)
          const [found] = json as { Service: { Tags: string[] }; Freshness: { State: string } }[]
          return found?.Service.Tags[0] === tag && found.Freshness.State === 'FRESH'
        })
      }
    }
  }

  await t.test('each server has the imports, and knows that they are fresh', async t => {
    await partner.exports(['one', 'two'], 'plain')
    await t.resolves(importsAtEachServer('first-tag'))
  })

  await t.test('a follower tells the traffic of one partition, from proxies at other servers', async t => {
    const told = await until('the calls are counted', async () => {
      await outcome(ports[0]!)
      const { text } = await a.api('GET', '/v1/isthmus/traffic')
      if (!/"Requests":(?!0,)/.test(text)) throw new Error(text)
      return text
    })
    t.notMatch(told, 'team-b')
  })

  await t.test('streams and proxies move when the leader is killed', async t => {
    await first.kill()
    const beganMs = ownNow()
    await importsAtEachServer('second-tag')
    checkSpeed(t, 'imports go on', ownNow() - beganMs, 20_000)
    await admit(a)
    await t.resolves(reach(ports, ['403', 'team-b']), 'the sidecar of team-a follows another server')
    await admit(a, 'partner')
    // Longer than the 15 s after which a proxy that no server has heard of is critical.
    const outcomes = new Set<string>()
    await reach(ports, ['team-a', 'team-b'])
    const isOver = async () => outcomes.add((await Promise.all(ports.map(outcome))).join()) && ownNow() - beganMs > 30_000
    await until('30 s have passed', isOver, 60_000, 200)
    t.same([...outcomes], ['team-a,team-b'])
    t.same((await a.api('GET', '/v1/health/state/critical')).json, [])
  })

  await t.test(`a partition with ${keyCount} keys is deleted while others are written`, async t => {
    const set = (from: number) => Array.from({ length: 60 }, (_, i) => ({ KV: { Verb: 'set', Key: `k/${from + i}`, Value: 'eA==' } }))
    for (let from = 0; from < keyCount; from += 600)
      await Promise.all(Array.from({ length: 10 }, (_, i) => a.api('PUT', '/v1/txn', set(from + 60 * i))))
    let slowestMs = 0
    const deleted = ask(east, follower, '/v1/partition/team-a?force', { method: 'DELETE' })
    await until('it is gone', async () => {
      const askedMs = ownNow()
      await b.api('PUT', '/v1/kv/meanwhile', String(askedMs))
      slowestMs = Math.max(slowestMs, ownNow() - askedMs)
      return (await ask(east, follower, '/v1/partition/team-a')).status === 404
    })
    t.equal((await deleted).status, 200)
    checkSpeed(t, 'the slowest other write', slowestMs, 5000)
    await reachesState(partner, 'one', 'TERMINATED')
    await ask(east, follower, '/v1/partition', { method: 'PUT', body: { Name: 'team-a' } })
    for (const server of east.servers.filter(each => !each.hasEnded))
      t.equal((await ask(east, server, '/v1/kv/k/?keys&partition=team-a')).status, 404, `a new team-a is empty at ${server.name}`)
    await t.resolves(reach([ports[1]!], ['team-b']))
  })

  await t.test('each server reports the denials of one partition, wherever they happened', async t => {
    await ask(east, follower, '/v1/acl/mode', { method: 'PUT', body: { Mode: 'report' } })
    const { SecretID } = (await ask(east, follower, '/v1/acl/bootstrap', { method: 'PUT' })).json as { SecretID: string }
    const living = east.servers.filter(each => !each.hasEnded)
    for (const server of living) await ask(east, server, `/v1/kv/at-${server.name}?partition=team-b`, { method: 'PUT', body: 'x' })
    for (const server of living) {
      const report = async (partition: string) =>
        (await ask(east, server, `/v1/acl/report?partition=${partition}`, { headers: { 'X-Consul-Token': SecretID } })).text
      await until(`${server.name} reports both`, async () => {
        const text = await report('team-b')
        if (living.every(({ name }) => text.includes(`at-${name}`))) return true
        throw new Error(text)
      })
      t.notMatch(await report('team-a'), 'at-server')
    }
  })
})
