/** Two clusters of three servers whose leaders are killed while what they export changes. Needs etcd. */
import { mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { skipWithoutEtcd } from '../support/etcd.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { until } from '../support/until.ts'
import { ask, startIsthmus, stopCluster, type Cluster } from './clusters.ts'
import { loopbackHost } from './hosts.ts'
import { Peered } from './peered.ts'
import { checkSpeed } from '../support/speed.ts'

t.setTimeout(300_000)

void t.test('a new leader has the peering, with all that changed meanwhile', { skip: skipWithoutEtcd }, async t => {
  const directory = temporaryDirectory('peered')
  const clusters: Cluster[] = []
  t.teardown(() => Promise.all(clusters.map(stopCluster)))
  let last = 40
  const host = () => loopbackHost((last += 1))
  for (const datacenter of ['east', 'west']) {
    const etcdHosts = [host()]
    const own = mkdtempSync(join(directory, datacenter))
    clusters.push(await startIsthmus({ hosts: [host(), host(), host()], etcdHosts, directory: own, settings: { datacenter } }))
  }
  const peered = await Peered.join(clusters[0]!, clusters[1]!)
  for (const side of peered.sides) {
    await (await peered.leader(side)).kill()
    await peered.change()
    const activeMs = await peered.active()
    // The lease of the former leader lasts 6 s.
    checkSpeed(t, 'ACTIVE', activeMs, 12_000)
    const equalMs = await peered.equal()
    checkSpeed(t, 'the imports are equal', equalMs, 2000)
    for (const server of side.cluster.servers.filter(each => !each.hasEnded)) {
      const read = async () => JSON.stringify((await ask(side.cluster, server, `/v1/peering/${side.peer}`)).json)
      await t.resolves(until(`${server.name} reports the RTT`, async () => (await read()).includes('"RttMs":')))
    }
  }
})
