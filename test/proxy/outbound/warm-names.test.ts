// A sidecar that has called many names of a peer keeps only the connections of the latest ones warm.
import { promisify } from 'node:util'
import t from 'tap'
import { byNameLimits } from '../../../src/proxy/outbound/upstreams.ts'
import type { Sidecar } from '../../../src/proxy/sidecar.ts'
import { poolLimits } from '../../../src/proxy/upstream/pool-limits.ts'
import { setLimits } from '../../support/limits.ts'
import { apiId, apiSni, call, endpointAt, startScene, until, upstreamOf } from '../../support/scenes/proxy-scene.ts'
import { startRelay } from '../../support/network/relay.ts'

t.test('beyond the limit, an idle name closes its connections, but a listed upstream does not', async t => {
  setLimits(t, poolLimits, { idleMultiplexedMs: 0 })
  setLimits(t, byNameLimits, { warmUpstreams: 1 })
  const scene = await startScene()
  t.teardown(() => scene.close())
  const { resolver } = scene.web as Sidecar
  const openCounts: (() => Promise<number>)[] = []
  for (const name of ['listed', 'one', 'other']) {
    const { server, port } = await startRelay(t, scene.gateway.port('wan')!)
    openCounts.push(promisify(server.getConnections.bind(server)))
    const { listen, ...upstream } = { ...upstreamOf('api', 'http', apiSni, apiId), endpoints: name, connectTimeoutMs: 600_000 }
    scene.east.tell('web-sidecar-proxy', [
      ['upstream', name, { ...upstream, ...(name === 'listed' && { listen }) }],
      ['endpoints', name, { endpoints: [endpointAt(port)] }],
      ['name', name, { upstream: name }],
    ])
    await until(() => resolver.find(name) !== undefined)
    await resolver.find(name)!.bind()
    t.equal((await call(resolver.find(name)!.port()!, '/')).status, 200, name)
  }
  const areOpen = () => Promise.all(openCounts.map(async count => (await count()) > 0))
  await until(async () => (await areOpen()).includes(false))
  const [listed, one, other] = await areOpen()
  t.ok(listed, 'the listed upstream is warm')
  t.not(one, other, 'one of the two names is warm')
})
