// What `isthmus top` says on both sides of a peering.
import t from 'tap'
import { against } from '../../cli/harness.ts'
import { call, until, type ClusterProcess } from '../../support/processes.ts'
import { exchange, startTwoClusters } from '../../support/scenes/two-clusters.ts'

t.test('both clusters see a missing intention and a missing gateway', async t => {
  const scene = await startTwoClusters()
  t.teardown(() => scene.stop())
  const { east, west } = scene
  const shows = async (cluster: ClusterProcess, text: RegExp) => {
    const isShown = async () => {
      await Promise.allSettled([call(scene.apiPort, '/'), exchange(scene.dbPort, 'x')])
      const { stdout } = await against(`127.0.0.1:${cluster.ports.http}`)(['top'])
      if (!text.test(stdout)) throw new Error(stdout)
      return true
    }
    t.ok(await until(text.source, isShown, 60_000, 250), `${cluster.datacenter}: ${text.source}`)
  }
  await shows(east, /No problems.*\nwest +ACTIVE[^\n]* ago +\S+s [^\n]* 1\/1 .*-> api@west.*-> db@west/s)

  for (const name of ['api', 'db']) await west.api('DELETE', `/v1/config/service-intentions/${name}`)
  await shows(west, /web@partner-east to api are denied: no intention.*web@partner-east to db are denied/s)
  await shows(east, /of the calls from web to api@west are denied, by the intentions of peer west/)

  await scene.allow('web', 'api')
  await west.proxies.get('gateway')!.stop('SIGKILL')
  await shows(east, /Peer west has no healthy mesh gateway.* 0\/1 /s)
  await west.api('PUT', '/v1/agent/service/deregister/mesh-gateway')
  await shows(west, /No mesh gateway is registered/)
  await shows(east, /cannot call its upstream api@west: west has no mesh gateway.*(?:FRESH|STALE) +- /s)
  for (const [peer, cluster] of Object.entries({ west: east, '': west })) {
    const { text } = await cluster.api('GET', '/v1/agent/metrics?format=prometheus')
    t.match(text, `isthmus_mesh_gateways{peer="${peer}",state="up",component="agent"} 0`)
  }
})
