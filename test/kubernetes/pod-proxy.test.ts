// The proxy of a dual-stack pod, from its start to its drain.
import { once } from 'node:events'
import { connect } from 'node:net'
import { networkInterfaces } from 'node:os'
import t from 'tap'
import { ports, probeKeyHeader } from '../../src/kubernetes/conventions.ts'
import { freePorts } from '../support/free-ports.ts'
import { needsLoopback } from '../support/needs.ts'
import { ClusterProcess, until } from '../support/processes.ts'
import { lacksMounts, startPodProxy } from './pod-process.ts'

const addresses = ['127.0.0.1', '::1']
const lacksIsolation = Object.keys(networkInterfaces()).join() !== 'lo' && 'needs its own network namespace'
const skip = lacksMounts || lacksIsolation || (await needsLoopback(...addresses))

const status = (host: string, path: string) =>
  fetch(`http://${host}:${ports.probes}${path}`, { headers: { [probeKeyHeader]: 'key' } }).then(each => each.status)

t.test("a pod's sidecar", { skip }, async t => {
  const [https, appPort] = (await freePorts(2)) as [number, number]
  const cluster = await ClusterProcess.startInsecure('east', {}, { https })
  t.teardown(() => cluster.stop())
  const { preStop } = await startPodProxy(t, cluster, https, { name: 'api', appPort, addresses })
  await until('the sidecar is ready', async () => (await status('127.0.0.1', '/ready')) === 200)

  await t.test('listens on both addresses of the pod', async t => {
    for (const host of addresses) {
      const socket = connect(ports.public, host)
      await t.resolves(once(socket, 'connect'), `callers reach ${host}`)
      socket.destroy()
    }
    t.equal(await status('[::1]', '/metrics'), 200, 'so do scrapers')
  })

  await t.test('stays ready while the pod terminates', async t => {
    await preStop()
    t.equal(await status('127.0.0.1', '/drained'), 200, 'the drain ends')
    t.equal(await status('127.0.0.1', '/ready'), 200, "the app's probes alone decide whether the pod still serves")
  })
})
