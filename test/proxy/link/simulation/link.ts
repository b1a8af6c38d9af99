/**
 * Two peered clusters in simulated time: `web` in east calls `api` and the TCP service `db` in west, through real sidecars and gateways with real TLS, at the shipped
 * timings. A `SimulatedLink` causes calls and faults, and records what happens.
 */
import { hash, X509Certificate } from 'node:crypto'
import type { Socket } from 'node:net'
import { meshGatewayId } from '../../../../src/mesh/names/spiffe.ts'
import { names } from '../../../../src/mesh/snapshot/snapshot.ts'
import type { Gateway } from '../../../../src/proxy/gateway/gateway.ts'
import type { ProxyIdentity } from '../../../../src/proxy/identity/tls.ts'
import { Mint, type Minted } from '../../../support/mint.ts'
import * as scene from '../../../support/scenes/proxy-scene.ts'
import { appServer, callOn, type Protocol } from './apps.ts'
import { Network } from './network.ts'
import { runGateway, runSidecar, separateTimerWheels, type Snapshot } from './proxies.ts'
import { Host, World } from './world.ts'

export interface Setup {
  /** The caller's sidecar dials west's gateway itself, or through east's gateway, or uses the sessions that west's gateway dials. */
  way: 'direct' | 'local' | 'reverse'
  /** The protocol of `api`. */
  protocol: Protocol
  tcpMultiplexing?: boolean
  seed?: number
}

export interface Call {
  id: string
  startMs: number
  endMs?: number
  isAnswered?: boolean
  /** How often the app has received it. */
  arrivals: number
}

const { apiId, apiSni, dbId, dbSni, eastDomain, endpointAt, gatewaySelf, sidecarSelf, webId, westDomain, westGatewayId } = scene
const eastGatewayId = meshGatewayId(eastDomain, 'east')
const ports = { web: 1, eastGateway: 2, eastWan: 3, westGateway: 4 }
const services = {
  api: { sni: apiSni, spiffeId: apiId, upstreamPort: 11, sidecarPort: 12, appPort: 13 },
  db: { sni: dbSni, spiffeId: dbId, upstreamPort: 21, sidecarPort: 22, appPort: 23 },
}
type Service = keyof typeof services
const at = (port: number) => ({ address: '127.0.0.1', port })

const [eastRoot, westRoot] = [
  await ofFixedLength(() => new Mint().root(eastDomain)),
  await ofFixedLength(() => new Mint().root(westDomain)),
]
const identities = {
  web: await identityOf(eastRoot, webId),
  eastGateway: await identityOf(eastRoot, eastGatewayId),
  westGateway: await identityOf(westRoot, westGatewayId),
  api: await identityOf(westRoot, apiId),
  db: await identityOf(westRoot, dbId),
}
export type ProxyName = keyof typeof identities

/** Links count their bytes, so a run repeats only if its handshakes always have the same length. ECDSA signatures vary around 71 bytes. */
async function ofFixedLength(make: () => Promise<Minted>): Promise<Minted> {
  const made = await make()
  return new X509Certificate(made.certPem).raw.subarray(-74, -70).toString('hex') === '03480030' ? made : ofFixedLength(make)
}

async function identityOf(root: Minted, uri: string): Promise<ProxyIdentity> {
  const { certPem, keyPem } = await ofFixedLength(() => new Mint().leaf(root, { san: `URI:${uri}`, ed25519: true }))
  const generation = hash('sha256', new X509Certificate(certPem).raw)
  return { uri, certPem, keyPem, generation, validAfterMs: Date.now(), validBeforeMs: Date.now() + 3 * 86_400_000 }
}

function snapshotsOf({ way, protocol, tcpMultiplexing = true }: Setup): Record<ProxyName, Snapshot> {
  const roots = (name: string, peer: string, trustDomain: string, { certPem }: Minted): Snapshot[number] => [
    'roots',
    name,
    { trustDomain, peer, exportedPartition: '', pems: [certPem] },
  ]
  const eastRoots = [roots(names.localRoots, '', eastDomain, eastRoot), roots('west', 'west', westDomain, westRoot)]
  const westRoots = [roots(names.localRoots, '', westDomain, westRoot), roots('partner-east', 'partner-east', eastDomain, eastRoot)]
  const isReverse = way === 'reverse'
  const ifReverse = (resource: Snapshot[number]) => (isReverse ? [resource] : [])
  const protocols = { api: protocol, db: 'tcp' }
  const forEach = (make: (service: Service, facts: (typeof services)[Service]) => Snapshot) => [
    ...make('api', services.api),
    ...make('db', services.db),
  ]
  const sidecarOf = (service: Service, { appPort, sidecarPort } = services[service]): Snapshot => [
    ...westRoots,
    ['self', service, sidecarSelf('west', service, protocols[service], appPort, { listen: at(sidecarPort) })],
    ['intentions', service, { sources: [scene.source('web', 'allow', 'partner-east', service)] }],
  ]
  const eastSelf = { datacenter: 'east', trustDomain: eastDomain, spiffeId: eastGatewayId }
  const throughOwn = { endpoints: [endpointAt(ports.eastGateway)], behind: [`127.0.0.1:${ports.westGateway}`], isReverse }
  const gateways = way === 'direct' ? { endpoints: [endpointAt(ports.westGateway)] } : throughOwn
  return {
    api: sidecarOf('api'),
    db: sidecarOf('db'),
    eastGateway: [
      ...eastRoots,
      ['self', 'gateway', gatewaySelf({ ...eastSelf, listen: at(ports.eastGateway), wan: at(ports.eastWan) })],
      ...forEach((service, { sni }) => [['imported', `${service}?peer=west`, { sni, service, peer: 'west', endpoints: 'west' }]]),
      ['endpoints', 'west', { endpoints: isReverse ? [] : [endpointAt(ports.westGateway)] }],
      ...ifReverse(['reverse', 'west', { role: 'accept', gateways: [], way: 'reverse', wasReverse: true }]),
    ],
    westGateway: [
      ...westRoots,
      ['self', 'gateway', gatewaySelf({ listen: at(ports.westGateway) })],
      ...forEach((service, { sni, sidecarPort }) => [
        ['exported', sni, { sni, service, peer: 'partner-east', endpoints: service }],
        ['endpoints', service, { endpoints: [endpointAt(sidecarPort)] }],
      ]),
      ...ifReverse(['reverse', 'partner-east', { role: 'dial', gateways: [at(ports.eastWan)], way: 'direct' }]),
    ],
    web: [
      ...eastRoots,
      ['self', 'web', sidecarSelf('east', 'web', 'tcp', 99, { listen: at(ports.web) })],
      ['intentions', 'web', { sources: [] }],
      ...forEach((service, { sni, spiffeId, upstreamPort }) => {
        const own = { listen: at(upstreamPort), connectTimeoutMs: 5000, tcpMultiplexing }
        return [
          ['upstream', `${service}?peer=west`, { ...scene.upstreamOf(service, protocols[service], sni, spiffeId), ...own }],
          ['endpoints', `${service}-endpoints`, { ...gateways, instances: 1 }],
        ]
      }),
    ],
  }
}

export class SimulatedLink {
  readonly world: World
  readonly network: Network
  readonly calls: Call[] = []
  readonly #protocol: Protocol
  readonly #gateways = new Map<ProxyName, Gateway>()
  readonly #hosts = {
    client: new Host('client', 'east'),
    web: new Host('web', 'east'),
    eastGateway: new Host('east-gateway', 'east'),
    westGateway: new Host('west-gateway', 'west'),
    api: new Host('api', 'west'),
    db: new Host('db', 'west'),
    app: new Host('app', 'west'),
  }

  private constructor({ protocol, seed = 1 }: Setup) {
    this.world = new World(seed)
    this.network = new Network(this.world)
    this.#protocol = protocol
    separateTimerWheels(this.world)
  }

  /** Starts the clusters, and runs `script` in their time. Only one simulation can run at a time. */
  static async run<T>(setup: Setup, script: (link: SimulatedLink) => Promise<T>): Promise<T> {
    const link = new SimulatedLink(setup)
    const { world, network, calls } = link
    try {
      const received = (id: string) => void (calls[Number(id)]!.arrivals += 1)
      await world.on(link.#hosts.app, () => {
        network.listen(services.api.appPort, appServer(setup.protocol, received))
        network.listen(services.db.appPort, appServer('tcp', received))
      })
      for (const [name, snapshot] of Object.entries(snapshotsOf(setup)) as [ProxyName, Snapshot][]) {
        await world.on(link.#hosts[name], () => {
          if (name.endsWith('Gateway')) link.#gateways.set(name, runGateway(network, snapshot, identities[name]))
          else runSidecar(network, snapshot, identities[name])
        })
        // The hosts' timers do not tick in step.
        await world.advance(100 + Math.floor(Math.random() * 500))
      }
      return await script(link)
    } finally {
      // The process's buffer budget must not keep connections for the next run.
      for (const client of network.dialled)
        for (const end of [client, client.other]) if (!end.destroyed) await world.on(end.host, () => end.destroy())
      world.end()
    }
  }

  /** The reverse sessions that accept new connections, as the gateway behind NAT counts them. */
  get sessions(): number {
    return this.#gateways.get('westGateway')!.reverse[0]?.sessions ?? 0
  }

  /** Counts the connections that a proxy has dialled so far. */
  dialsOf(name: ProxyName): number {
    return this.network.dialled.filter(({ host }) => host === this.#hosts[name]).length
  }

  wait(ms: number): Promise<void> {
    return this.world.advance(ms)
  }

  /** Opens a connection of the app to its sidecar, such as one of a database pool. */
  connect(service: Service): Promise<Socket> {
    return this.world.on(
      this.#hosts.client,
      () => this.network.connect(services[service].upstreamPort).on('error', () => {}) as unknown as Socket,
    )
  }

  /** Begins a call to `api` on a new connection, or an exchange on a `pooled` TCP connection. Its body has at least `bytes` bytes. */
  async call(pooled?: Socket, bytes = 0): Promise<Call> {
    const call: Call = { id: String(this.calls.length).padStart(bytes, '0'), startMs: this.world.nowMs, arrivals: 0 }
    this.calls.push(call)
    const socket = pooled ?? (await this.connect('api'))
    const end = (body: string) => {
      Object.assign(call, { endMs: this.world.nowMs, isAnswered: body === call.id })
      this.network.trace.push(`${this.world.nowMs.toFixed(2)} call ${call.id} ${call.isAnswered ? 'is answered' : 'fails'}`)
      if (!pooled) socket.destroy()
    }
    await this.world.on(this.#hosts.client, () => void callOn(socket, pooled ? 'tcp' : this.#protocol, call.id).then(end))
    return call
  }

  /** Begins a call every `everyMs` for this time. */
  async callFor(ms: number, everyMs = 500): Promise<Call[]> {
    const first = this.calls.length
    for (let leftMs = ms; leftMs > 0; leftMs -= everyMs) {
      await this.call()
      await this.wait(Math.min(everyMs, leftMs))
    }
    return this.calls.slice(first)
  }

  /** The WAN drops all packets from now on, for this time. */
  beginOutage(ms: number): void {
    this.network.isWanDown = true
    this.world.after(ms, undefined, () => (this.network.isWanDown = false))
  }

  changeAddress(): void {
    this.network.natAddress += 1
  }

  beginPause(name: ProxyName, ms: number): void {
    this.#hosts[name].pausedUntilMs = this.world.nowMs + ms
  }
}
