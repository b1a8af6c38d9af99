// Both mesh gateway modes for calls to a peer: directly to the peer's gateway (remote), or through a local gateway that forwards TLS by server name (local). A
// change of the mode loses no request, and the caller's identity remains visible.
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, until } from '../../support/processes.ts'
import { SteadyTraffic } from '../../support/steady-traffic.ts'
import { startTwoClusters, type Seen } from '../../support/scenes/two-clusters.ts'

t.test('mode local goes through the own gateway, mode remote does not', async t => {
  const scene = await startTwoClusters()
  t.teardown(() => scene.stop())
  const { east } = scene
  const [lan, wan] = (await freePorts(2)) as [number, number]
  await east.proxy('gateway', 'gateway', '--address', `127.0.0.1:${lan}`, '--wan-address', `127.0.0.1:${wan}`)
  await until(
    'the gateway is healthy',
    async () => ((await east.api('GET', '/v1/health/service/mesh-gateway?passing')).json as unknown[]).length === 1,
  )
  /** Connections that east's gateway forwards, on two looks: those of its health check end at once. */
  const forwarded = async () => {
    const open = async () => {
      const metrics = (await call(east.adminPort('gateway'), '/metrics')).text
      return Number(/^isthmus_proxy_connections_open\{door="gateway"[^}]*\} (\d+)/m.exec(metrics)![1])
    }
    const first = await open()
    await new Promise(resolve => setTimeout(resolve, 200))
    return Math.min(first, await open())
  }
  const setMode = (mode: string) => east.api('PUT', '/v1/config', { Kind: 'proxy-defaults', Name: 'global', MeshGateway: { Mode: mode } })

  const traffic = new SteadyTraffic(scene.apiPort, { keepAlive: 0, fresh: 1 })
  t.teardown(() => traffic.end())

  t.equal(await forwarded(), 0)
  await setMode('local')
  await until('calls go through the own gateway', async () => (await forwarded()) > 0)
  const seen = (await call(scene.apiPort, '/')).json as Seen
  t.match(
    seen.headers['x-forwarded-client-cert'],
    /;URI=spiffe:\/\/[^,]+\/dc\/east\/svc\/web$/,
    'the app still sees the real caller, and nobody else',
  )

  await setMode('remote')
  await until('nothing goes through it any more', async () => (await forwarded()) === 0)

  await traffic.reached(50)
  await traffic.end()
  t.same(traffic.failures, [], `0 failed of ${traffic.done}`)
})
