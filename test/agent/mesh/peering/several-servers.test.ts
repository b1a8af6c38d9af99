/** Peerings of clusters with several servers: the one that leads has the streams, and the next one goes on with them. */
import t, { type Test } from 'tap'
import type { Status } from '../../../../src/agent/mesh/peering/session-state.ts'
import { grpcTransport } from '../../../../src/agent/mesh/peering/transport.ts'
import { systemClock } from '../../../../src/lib/clock.ts'
import { decodeToken, encodeToken } from '../../../../src/mesh/peering/peering-token.ts'
import { peeringServerName } from '../../../../src/mesh/names/sni.ts'
import { severalServers, type OneOfSeveral, type SeveralServers } from '../../../support/scenes/several-servers.ts'
import { eventually } from '../../../support/until.ts'

/** Three servers of one cluster. */
class Servers {
  readonly name: string
  readonly cluster: SeveralServers
  readonly all: OneOfSeveral[] = []

  constructor(name: string, cluster: SeveralServers) {
    this.name = name
    this.cluster = cluster
  }

  static async start(t: Test, name: string): Promise<Servers> {
    const cluster = await severalServers({ settings: { datacenter: name } })
    t.teardown(() => cluster.close())
    const servers = new Servers(name, cluster)
    for (const node of ['one', 'two', 'three']) servers.all.push(await cluster.start(`${name}-${node}`))
    return servers
  }

  get leader(): OneOfSeveral | undefined {
    return this.all.find(({ parts }) => parts.servers.isLeading)
  }

  get follower(): OneOfSeveral {
    return this.all.findLast(({ parts }) => !parts.servers.isLeading)!
  }

  /** Ends the leader as an operator does. */
  async stopLeader(): Promise<void> {
    const { leader } = this
    this.all.splice(this.all.indexOf(leader!), 1)
    await leader!.closing.close()
  }

  state(peer: string): string | undefined {
    return this.leader?.parts.peerings.read(peer).value?.state
  }

  /** Ids of the imported instances of a service, as each server sees them. */
  imported(service: string, peer: string): string[] {
    return this.all.map(({ parts }) =>
      parts.tables
        .instances(service, peer)
        .value.map(each => each.service.id)
        .join(),
    )
  }

  async export(service: string, peer: string): Promise<void> {
    const services = [{ name: service, consumers: [{ peer }] }]
    await this.follower.parts.configEntries.write({ kind: 'exported-services', name: 'default', services, createIndex: 0, modifyIndex: 0 })
  }

  async register(id: string, service: string): Promise<void> {
    await this.follower.parts.catalog.register({ node: 'n', address: '10.0.0.1', service: { id, service, port: 80 } })
  }
}

async function peered(t: Test): Promise<{ east: Servers; west: Servers }> {
  const [east, west] = [await Servers.start(t, 'east'), await Servers.start(t, 'west')]
  const peeringToken = await east.leader!.parts.peerings.generateToken({ peerName: 'west' })
  await west.leader!.parts.peerings.establish({ peerName: 'east', peeringToken })
  await eventually(() => east.state('west') === 'ACTIVE' && west.state('east') === 'ACTIVE')
  return { east, west }
}

/** How a stream that a server does not take ends. */
function refusal({ grpcTlsPort, parts }: OneOfSeveral): Promise<Status> {
  const caPems = parts.ca.roots().value.roots.map(root => root.rootCert)
  const serverName = peeringServerName(parts.config.datacenter, parts.ca.trustDomain)
  const silent = { open: () => {}, receive: () => {}, ended: () => {} }
  return new Promise(resolve => {
    const target = { address: `127.0.0.1:${grpcTlsPort}`, serverName, caPems }
    grpcTransport.openStream(target, () => silent, systemClock, resolve)
  })
}

void t.test('a server that does not lead sends dialers to the next one, but exchanges secrets', async t => {
  const east = await Servers.start(t, 'east')
  const { follower } = east
  t.same(await refusal(follower), { code: 9, message: 'cannot establish a peering stream on a follower node' })
  const decoded = decodeToken(await east.leader!.parts.peerings.generateToken({ peerName: 'west' }))
  if (!decoded.ok) throw new Error(decoded.message)
  const { token } = decoded
  const target = { address: `127.0.0.1:${follower.grpcTlsPort}`, serverName: token.serverName, caPems: token.ca }
  const request = { PeerID: token.peerId, EstablishmentSecret: token.establishmentSecret }
  t.match(await grpcTransport.exchange(target, request, 3000), { ok: true, streamSecret: /./ })
  await t.rejects(follower.parts.peerings.generateToken({ peerName: 'north' }), { code: 'unavailable' })
})

void t.test('a token names every server, and a peer finds the one that leads', async t => {
  const { east, west } = await peered(t)
  const decoded = decodeToken(await east.leader!.parts.peerings.generateToken({ peerName: 'north' }))
  const ports = (servers: OneOfSeveral[]) => servers.map(each => `127.0.0.1:${each.grpcTlsPort}`)
  t.same(decoded.ok && decoded.token.serverAddresses, ports([east.all[2]!, east.all[1]!, east.all[0]!]))
  await east.register('web-1', 'web')
  await east.export('web', 'west')
  await eventually(() => west.imported('web', 'east').join(' ') === 'web-1 web-1 web-1')
})

void t.test('a peer that knows only servers that do not lead learns where the others are', async t => {
  const [east, west] = [await Servers.start(t, 'east'), await Servers.start(t, 'west')]
  const decoded = decodeToken(await east.leader!.parts.peerings.generateToken({ peerName: 'west' }))
  if (!decoded.ok) throw new Error(decoded.message)
  const peeringToken = encodeToken({ ...decoded.token, serverAddresses: [`127.0.0.1:${east.follower.grpcTlsPort}`] })
  await west.leader!.parts.peerings.establish({ peerName: 'east', peeringToken })
  await eventually(() => east.state('west') === 'ACTIVE' && west.state('east') === 'ACTIVE')
})

void t.test('another server goes on when the leading one ends, on either side, and writes nothing that is unchanged', async t => {
  const { east, west } = await peered(t)
  await east.register('web-1', 'web')
  await east.export('web', 'west')
  await eventually(() => west.imported('web', 'east').join(' ') === 'web-1 web-1 web-1')
  const indexOf = () => west.follower.parts.tables.instances('web', 'east').index
  const before = indexOf()
  for (const side of [west, east]) {
    await side.stopLeader()
    await eventually(() => east.state('west') === 'ACTIVE' && west.state('east') === 'ACTIVE')
    await eventually(() => west.leader?.parts.peerings.read('east').value?.streamStatus.importedServices?.join() === 'web')
  }
  t.same(west.imported('web', 'east'), ['web-1', 'web-1'])
  t.equal(indexOf(), before)
  await east.register('web-2', 'web')
  await eventually(() => west.imported('web', 'east').join(' ') === 'web-1,web-2 web-1,web-2')
})
