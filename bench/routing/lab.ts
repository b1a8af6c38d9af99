/**
 * Three clusters with the service `api`. The caller `web` and the instance e0 are in east, w0 to w3 in west, and n0 in north. West and north
 * export `api` to east, and each has a link to it.
 */
import { join } from 'node:path'
import { call, until } from '../../test/support/processes.ts'
import { dist } from '../machine/programs.ts'
import { Link, sleep } from '../wan/network.ts'
import { Cluster, peer, startMs, type Instance, type Product } from './cluster.ts'
import { callsPerSecond, load, type Call, type Rate } from './load.ts'
import { appPort, controlPort, type Fault, type Protocol } from './protocols.ts'

export interface Setting {
  protocol: Protocol
  /** The round-trip time to both peers, in ms. */
  rtt: number
  /** Both peers are behind NAT, so east reaches them over reverse sessions. */
  nat?: boolean
}

/** The caller's local ports: for west's `api`, and for its own cluster's, which a resolver or a splitter may send elsewhere. */
export const upstreams = { west: 7000, own: 7001 } as const
export const westInstances = ['w0', 'w1', 'w2', 'w3']

export function instanceOf(id: string): Instance {
  const index = Number(id.slice(1))
  return { service: 'api', id, appPort: appPort(index), sidecarPort: 21_000 + index }
}

export class Lab {
  readonly east: Cluster
  readonly west: Cluster
  readonly north: Cluster
  readonly setting: Setting
  readonly linkToWest: Link

  private constructor(product: Product, setting: Setting) {
    this.east = new Cluster('east', product, 'home')
    this.west = new Cluster('west', product, 'remote')
    this.north = new Cluster('north', product, 'remote')
    this.setting = setting
    const linkTo = ({ site }: Cluster) =>
      new Link(site, this.east.site, { rtt: setting.rtt, ...(setting.nat && { nat: 3600, forward: 9000 }) })
    this.linkToWest = linkTo(this.west)
    linkTo(this.north)
  }

  static async start(product: Product, setting: Setting): Promise<Lab> {
    const lab = new Lab(product, setting)
    const { east, west, north } = lab
    await Promise.all([lab.#populate(east, ['e0']), lab.#populate(west, westInstances), lab.#populate(north, ['n0'])])
    if (setting.nat) {
      await east.configure({ Kind: 'mesh', Peering: { PeerThroughMeshGateways: true } })
      await east.startGateway()
    }
    for (const exporter of [west, north]) {
      await (setting.nat ? peer(east, exporter) : peer(exporter, east))
      await exporter.configure({ Kind: 'exported-services', Name: 'default', Services: [{ Name: 'api', Consumers: [{ Peer: 'east' }] }] })
      await exporter.configure({ Kind: 'service-intentions', Name: 'api', Sources: [{ Name: 'web', Peer: 'east', Action: 'allow' }] })
    }
    const upstream = { DestinationName: 'api', LocalBindAddress: east.site.address }
    const Upstreams = [
      { ...upstream, DestinationPeer: 'west', LocalBindPort: upstreams.west },
      { ...upstream, LocalBindPort: upstreams.own },
    ]
    await east.register({ service: 'web', id: 'web', appPort: 1, sidecarPort: 21_100, proxy: { Upstreams } })
    return lab
  }

  async #populate(cluster: Cluster, ids: string[]): Promise<void> {
    const { protocol } = this.setting
    cluster.site.start('apps', process.execPath, join(dist, 'bench/routing/apps.js'), cluster.site.address, protocol, ...ids)
    await cluster.startAgent()
    await cluster.configure({ Kind: 'proxy-defaults', Name: 'global', Config: { protocol } })
    for (const id of ids) {
      await cluster.register(instanceOf(id))
      await cluster.startSidecar(id)
    }
  }

  /** Replaces the caller's sidecar and the peers' gateways, so that nothing remembers an earlier case, and warms up one upstream. */
  async restart(port: number): Promise<void> {
    const { east, west, north } = this
    await Promise.all([east.site.kill('web'), west.site.kill('gateway'), north.site.kill('gateway')])
    await Promise.all([west.startGateway(), north.startGateway()])
    await sleep(2)
    await east.startSidecar('web')
    await until('a call succeeds', async () => (await this.load(port, 1 / callsPerSecond))[0]!.instance !== undefined, startMs, 250)
    await this.load(port, 2)
  }

  load(port: number, seconds: number, rate?: Rate): Promise<Call[]> {
    return load(this.setting.protocol, this.east.site.address, port, seconds, rate)
  }

  /** Replaces the faults of all instances. */
  async setFaults(body: Record<string, Fault>): Promise<void> {
    await Promise.all(
      [this.east, this.west, this.north].map(({ site }) => call(controlPort, '/', { host: site.address, method: 'PUT', body })),
    )
  }

  stop(): void {
    for (const { site } of [this.east, this.west, this.north]) site.stop()
  }
}
