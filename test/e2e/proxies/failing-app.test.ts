// During a control-plane outage, TCP calls avoid an app that fails its check: with and without an agent on its host, directly and through a gateway.
import { once } from 'node:events'
import { writeFile } from 'node:fs/promises'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import t from 'tap'
import { freePorts } from '../../support/free-ports.ts'
import { call, ClusterProcess, until } from '../../support/processes.ts'
import { eastName, registerWeb, startTwoClusters, westName } from '../../support/scenes/two-clusters.ts'

t.setTimeout(300_000)

t.test('callers use the healthy instance, and return when the others recover', async t => {
  const encrypt = Buffer.alloc(32, 7).toString('base64')
  const scene = await startTwoClusters({ controlPlaneOnly: true, config: { encrypt } })
  t.teardown(() => scene.stop())
  const { east, west, apiPort: peerPort } = scene
  const host = await ClusterProcess.startInsecure('west', {
    node_name: 'host',
    server: false,
    encrypt,
    retry_join: [`127.0.0.1:${west.ports.server}`],
  })
  t.teardown(() => host.stop())
  const [localPort, sidecarPort, workersPort] = (await freePorts(3)) as [number, number, number]
  let isSick = false
  async function instance(ID: string, SidecarService = {}) {
    const app = createServer((_, response) => response.writeHead(isSick && ID !== 'healthy' ? 500 : 200, { connection: 'close' }).end(ID))
    await once(app.listen(0, '127.0.0.1'), 'listening')
    t.teardown(() => app.close().closeAllConnections())
    const Port = (app.address() as AddressInfo).port
    return { Name: 'api', ID, Port, Check: { HTTP: `http://127.0.0.1:${Port}`, Interval: '1s' }, Connect: { SidecarService } }
  }
  await west.api('PUT', '/v1/agent/service/register', await instance('healthy'))
  await host.api('PUT', '/v1/agent/service/register', await instance('hosted'))
  const file = join(west.directory, 'api.json')
  await writeFile(file, JSON.stringify({ service: await instance('agentless', { Port: sidecarPort }) }))
  const workersFile = join(west.directory, 'workers.json')
  await writeFile(workersFile, JSON.stringify({ service: await instance('workers', { Port: workersPort }) }))
  await scene.export(['api'])
  await scene.intentions('api', [{ Name: 'web', Peer: eastName, Action: 'allow' }])
  await registerWeb(west, [{ DestinationName: 'api', LocalBindPort: localPort }])
  await registerWeb(east, [{ DestinationName: 'api', DestinationPeer: westName, LocalBindPort: peerPort }])
  await Promise.all([
    west.proxy('gateway', 'gateway', '--address', `127.0.0.1:${scene.westGatewayPort}`),
    west.proxy('healthy', 'sidecar', '--for', 'healthy'),
    host.proxy('hosted', 'sidecar', '--for', 'hosted'),
    west.proxy('agentless', 'sidecar', '--service', file, '--node', 'own'),
    west.proxy('workers', 'sidecar', '--service', workersFile, '--node', 'large', '--workers', '2'),
    ...[east, west].map(each => each.proxy('web', 'sidecar', '--for', 'web')),
  ])
  async function reached(port: number): Promise<string> {
    const answers = await Promise.all(
      Array.from({ length: 30 }, () =>
        call(port, '/').then(
          ({ text }) => text,
          () => 'failed',
        ),
      ),
    )
    return [...new Set(answers)].sort().join()
  }
  const reaches = (port: number, ids: string) => until(`calls reach ${ids}`, async () => (await reached(port)) === ids, undefined, 200)
  for (const port of [localPort, peerPort]) await reaches(port, 'agentless,healthy,hosted,workers')

  await west.killAgent()
  isSick = true
  for (const port of [localPort, peerPort]) {
    await reaches(port, 'healthy')
    t.equal(await reached(port), 'healthy')
  }
  isSick = false
  t.ok(await reaches(localPort, 'agentless,healthy,hosted,workers'))
})
