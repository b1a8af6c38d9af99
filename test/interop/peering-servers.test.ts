/**
 * A cluster of three servers peered with a real Consul of three, once with each as the dialer. Every server of both is replaced by one at another address,
 * and the peering goes on. Needs CONSUL_BIN, and etcd.
 */
import { join } from 'node:path'
import t from 'tap'
import { startConsul, startIsthmus, stopCluster, type Cluster } from '../servers/clusters.ts'
import { loopbackHost } from '../servers/hosts.ts'
import { Peered } from '../servers/peered.ts'
import { skipWithoutEtcd } from '../support/etcd.ts'
import { temporaryDirectory } from '../support/temporary-directory.ts'
import { consulBin } from './consul-process.ts'

const skip = skipWithoutEtcd || (consulBin === undefined && 'CONSUL_BIN is not set: nothing was tested against a real Consul')
t.setTimeout(900_000)
if (skip) process.stderr.write(`# SKIPPED: ${skip}\n`)

let last = 20
const host = () => loopbackHost((last += 1))
const three = () => [host(), host(), host()]

for (const dialer of ['isthmus', 'consul'] as const) {
  void t.test(`${dialer} dials, and every server of both is replaced`, { skip }, async t => {
    const directory = temporaryDirectory('peered')
    const clusters: Cluster[] = []
    t.teardown(() => Promise.all(clusters.map(stopCluster)))
    const settings = { connect: { enabled: true }, peering: { enabled: true } }
    const ours = await startIsthmus({ hosts: three(), etcdHosts: [host()], directory, settings: { ...settings, datacenter: 'ours' } })
    clusters.push(ours)
    const hosts = three()
    const theirs = await startConsul(consulBin!, {
      hosts,
      directory: join(directory, 'consul'),
      settings: { ...settings, datacenter: 'theirs' },
    })
    clusters.push(theirs)
    const peered = await (dialer === 'isthmus' ? Peered.join(theirs, ours) : Peered.join(ours, theirs))
    for (const side of peered.sides) {
      const former = side.cluster.servers.slice()
      for (const server of former) {
        await peered.replace(side, server, host())
        await peered.change()
        await peered.equal()
        await peered.active()
        t.pass(`${side.cluster.name}: ${server.name} was replaced`)
      }
    }
  })
}
