/** A pair of sidecars in a busy cluster: the caller has 1,000 further upstreams, both have a cache, and something happens every second. */
import { generateKeyPairSync } from 'node:crypto'
import { get } from 'node:http'
import { join } from 'node:path'
import { freePorts } from '../../test/support/free-ports.ts'
import { bulkPorts } from '../machine/bulk-ports.ts'
import { pairOf, type Ground, type Pair } from '../path/pair.ts'
import { Mesh, type Build } from '../path/pairs/isthmus.ts'

const dailyUpstreams = 1000

export async function startDailyLife(build: Build, ground: Ground): Promise<Pair> {
  const mesh = await Mesh.start(build, ground, 'dc1')
  const [port] = (await freePorts(1)) as [number]
  const web = { Name: 'web', Action: 'allow' }
  await mesh.serve('api', ground.backend.http, 'http', [web])
  await mesh.fill(dailyUpstreams, 'http')
  await mesh.api('POST', '/v1/peering/token', { PeerName: 'east' })
  const others = (await bulkPorts(dailyUpstreams)).map((LocalBindPort, i) => ({ DestinationName: `service-${i}`, LocalBindPort }))
  await mesh.calls([{ DestinationName: 'api', LocalBindPort: port }, ...others])
  const start = (name: string) => mesh.proxy('measured', 'sidecar', '--for', name, '--cache-dir', join(ground.directory, `cache-${port}`))
  const inbound = await start('api')
  await mesh.passes('api')
  const outbound = await start('web')

  async function happen(second: number): Promise<void> {
    const name = `service-${second % dailyUpstreams}`
    const Service = { Kind: 'connect-proxy', Service: `${name}-proxy`, Port: 10 + second, Proxy: { DestinationServiceName: name } }
    await mesh.api('PUT', '/v1/catalog/register', { Node: 'elsewhere', Address: '127.0.0.1', Service })
    if (second % 15 === 5) for (const admin of mesh.adminPorts) get(`http://127.0.0.1:${admin}/metrics`, response => response.resume())
    if (second % 30 === 10) {
      const Sources = [web, { Name: name, Peer: 'east', Action: 'allow' }]
      await mesh.api('PUT', '/v1/config', { Kind: 'service-intentions', Name: 'api', Sources })
    }
    // A new root renews both certificates, and with them the connections.
    if (second % 600 === 25) await mesh.api('PUT', '/v1/connect/ca/configuration', { Provider: 'consul', Config: { PrivateKey: newKey() } })
  }
  let second = 0
  let happening = Promise.resolve()
  const timer = setInterval(() => (happening = happening.then(() => happen(++second))), 1000)
  async function stop(): Promise<void> {
    clearInterval(timer)
    await happening
    await mesh.stop()
  }
  return { ...pairOf(port, outbound, inbound), stop }
}

const newKey = () => generateKeyPairSync('ec', { namedCurve: 'P-256' }).privateKey.export({ type: 'sec1', format: 'pem' })
