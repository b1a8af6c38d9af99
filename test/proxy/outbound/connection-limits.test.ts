// A target that refuses new connections at a limit is not down: its calls neither fail over nor eject it.
import { once } from 'node:events'
import { createServer } from 'node:http'
import { connect, createServer as createTcpServer } from 'node:net'
import t, { type Test } from 'tap'
import { silentLogger } from '../../../src/lib/log.ts'
import { externalSni, internalSni } from '../../../src/mesh/names/sni.ts'
import { defaultCircuitLimits } from '../../../src/mesh/routing/balance-settings.ts'
import { instanceKeyOf } from '../../../src/mesh/snapshot/instance-keys.ts'
import { names, type Self, type UpstreamResource } from '../../../src/mesh/snapshot/snapshot.ts'
import { resetText } from '../../../src/proxy/http1/writer.ts'
import { chainOf } from '../../support/chain-entries.ts'
import { freePorts } from '../../support/free-ports.ts'
import {
  call,
  converse,
  dbId,
  endpointAt,
  gatewaySelf,
  hasEndpoint,
  sidecarSelf,
  source,
  startScene,
  until,
  upstreamOf,
  westDomain,
  westResources,
} from '../../support/scenes/proxy-scene.ts'
import { startSidecar } from '../../support/sidecars.ts'
import { listen } from '../http1/harness.ts'

const scene = await startScene()
t.teardown(() => scene.close())
const allowed = [source('web', 'allow', undefined, 'db'), source('web', 'allow', 'partner-east', 'db')]
let started = 0

interface Options {
  protocol?: 'tcp' | 'http'
  /** Where the caller is, and whether it has the keys of a peer's instances. */
  caller?: 'local' | 'peer' | 'peer with keys'
  /** The settings of each instance of the first target. */
  instances?: Partial<Self>[]
  upstream?: Partial<UpstreamResource>
  /** The peer's connection quota at the gateway. */
  gatewayQuota?: number
}

async function startProxy(t: Test, agent: typeof scene.west, proxyId: string) {
  const admin = { host: '127.0.0.1', port: 0 }
  const sidecar = await startSidecar({ proxyId, agent: { url: agent.url }, admin, logger: silentLogger() })
  t.teardown(() => sidecar.close())
  await sidecar.ready()
  return sidecar
}

/** Starts an instance in west whose app responds with `name`. It keeps TCP connections, and requests for /hold, open. */
async function startInstance(t: Test, protocol: string, name: string, more: Partial<Self> = {}) {
  const app =
    protocol === 'tcp'
      ? createTcpServer(
          socket =>
            void socket
              .on('error', () => {})
              .resume()
              .write(name),
        )
      : createServer(({ url }, response) => void response[url === '/hold' ? 'write' : 'end'](name))
  t.teardown(() => void app.close())
  const self = sidecarSelf('west', 'db', protocol, await listen(app), { proxyId: `db-${++started}`, ...more })
  scene.west.tell(self.proxyId, westResources(self, scene, allowed))
  const sidecar = await startProxy(t, scene.west, self.proxyId)
  return { sidecar, endpoint: endpointAt(sidecar.port('public')!) }
}

/** Starts a caller whose upstream `db` fails over to a standby. Its upstream `other` leads to the first instance over other connections. */
async function start(t: Test, { protocol = 'tcp', caller = 'local', instances = [{}], upstream, gatewayQuota }: Options) {
  const standby = await startInstance(t, protocol, 'standby')
  const first = await Promise.all(instances.map((more, i) => startInstance(t, protocol, `first ${i}`, more)))
  const lists = { first: first.map(each => each.endpoint), other: [first[0]!.endpoint], standby: [standby.endpoint] }
  const isLocal = caller === 'local'
  const proxyId = `web-${++started}`
  const sniOf = (list: string) =>
    isLocal ? internalSni('db', 'west', westDomain) : externalSni(`${list}-${proxyId}`, 'partner-east', westDomain)
  const [marker] = (await freePorts(1)) as [number]
  const peerLimits = gatewayQuota ? { peerLimits: [{ peer: 'partner-east', maxConnections: gatewayQuota }] } : {}
  scene.west.tell('gateway', [['self', 'gateway', gatewaySelf(peerLimits)]])
  for (const [list, endpoints] of isLocal ? [] : Object.entries(lists)) {
    scene.west.tell('gateway', [
      ['endpoints', list, { endpoints: list === 'standby' ? [...endpoints, endpointAt(marker, false)] : endpoints }],
      ['exported', sniOf(list), { sni: sniOf(list), service: 'db', peer: 'partner-east', endpoints: list }],
    ])
  }
  if (!isLocal) await hasEndpoint(scene.gateway, marker)

  const [cluster, agent] = isLocal ? (['west', scene.west] as const) : (['east', scene.east] as const)
  const self = sidecarSelf(cluster, 'web', 'tcp', 1, { proxyId })
  const chain = chainOf('db', cluster, self.trustDomain, [
    { Kind: 'proxy-defaults', Config: { protocol } },
    { Kind: 'service-resolver', Name: 'db', Failover: { '*': { Targets: [{ Service: 'standby' }] } } },
  ])
  const targets = Object.fromEntries(Object.keys(chain.targets).map(id => [id, names.target('db', id)]))
  const nameOf = (service: string) => targets[`${service}.default.default.${cluster}`]!
  const resourceOf = (list: string) => {
    const { listen: _, ...resource } = upstreamOf('db', protocol, sniOf(list), dbId)
    return { ...resource, peer: isLocal ? '' : 'west', endpoints: list, ...upstream }
  }
  const keyed = { weights: Object.fromEntries(lists.first.map(each => [instanceKeyOf(each), 1])), caller: proxyId }
  const rootsOf = (trustDomain: string, peer: string, pem: string) => ({ trustDomain, peer, exportedPartition: '', pems: [pem] })
  const anyPort = { address: '127.0.0.1', port: 0 }
  agent.tell(proxyId, [
    ['self', proxyId, self],
    ['roots', names.localRoots, rootsOf(self.trustDomain, '', (isLocal ? scene.westRoot : scene.eastRoot).certPem)],
    ['intentions', 'web', { sources: [] }],
    ['upstream', nameOf('db'), resourceOf('first')],
    ['upstream', nameOf('standby'), resourceOf('standby')],
    ['upstream', 'other', { ...resourceOf('other'), listen: anyPort }],
    ['chain', 'db', { protocol, listen: anyPort, chain, targets }],
  ])
  if (!isLocal) agent.tell(proxyId, [['roots', 'west', rootsOf(westDomain, 'west', scene.westRoot.certPem)]])
  for (const [list, direct] of Object.entries(lists)) {
    const endpoints = isLocal ? direct : [endpointAt(scene.gateway.port('wan')!)]
    agent.tell(proxyId, [['endpoints', list, { endpoints, ...(caller === 'peer with keys' && list === 'first' && { keyed }) }]])
  }
  const web = await startProxy(t, agent, proxyId)

  /** Begins a call that stays open until the returned function is called. */
  const hold = async (name: 'db' | 'other') => {
    const socket = connect(web.port(name)!, '127.0.0.1').on('error', () => {})
    t.teardown(() => void socket.resetAndDestroy())
    socket.write('GET /hold HTTP/1.1\r\nhost: db\r\n\r\n')
    await once(socket, 'data')
    return () => socket.resetAndDestroy()
  }
  const ask = async () => (protocol === 'tcp' ? (await converse(web.port('db')!, '!')).heard : (await call(web.port('db')!, '/')).body)
  const answers = async () => [...new Set([await ask(), await ask(), await ask(), await ask()])]
  const ejections = async () => (await call(web.admin!.port, '/metrics')).body.match(/^isthmus_proxy_ejections_total\{.*\} [1-9].*/gm) ?? []
  return { first, hold, ask, answers, ejections }
}

/** Half of MaxInboundConnections is reserved, so a peer gets two of three connections while the sidecar is not full. */
const limits: Record<string, Options & { held: number }> = {
  'a local sidecar': { instances: [{ maxInboundConnections: 1 }], held: 1 },
  "a peer's share of a sidecar": { caller: 'peer', instances: [{ maxInboundConnections: 3 }], held: 2 },
  'a chosen instance of a peer': { caller: 'peer with keys', instances: [{ maxInboundConnections: 3 }], held: 2 },
}
const calls: Record<string, Options> = {
  'multiplexed TCP': {},
  'plain TCP': { upstream: { tcpMultiplexing: false } },
  HTTP: { protocol: 'http' },
}

for (const [limit, { held, ...options }] of Object.entries(limits)) {
  for (const [kind, more] of Object.entries(calls)) {
    t.test(`${kind} does not fail over from ${limit} at its limit`, async t => {
      const { hold, ask, answers, ejections } = await start(t, { ...options, ...more })
      const release = await hold('other')
      if (held > 1) await hold('other')
      t.strictSame(await answers(), [more.protocol ? resetText('overflow') : ''], 'the calls are refused')
      t.strictSame(await ejections(), [], 'nothing is ejected')
      release()
      let answer = ''
      await until(async () => /^(first|standby)/.test((answer = await ask())))
      t.equal(answer, 'first 0', 'the first target serves again when it has room')
    })
  }
}

t.test('TCP does not fail over from a sidecar that refuses the streams of an open session', async t => {
  const { hold, answers } = await start(t, { instances: [{ maxInboundConnections: 1 }] })
  await hold('db')
  t.strictSame(await answers(), [''], 'the connections are refused')
})

t.test("TCP does not fail over from a target at the caller's MaxConnections", async t => {
  const { hold, answers } = await start(t, { upstream: { limits: { ...defaultCircuitLimits, maxConnections: 1 } } })
  await hold('db')
  t.strictSame(await answers(), [''], 'the connections are refused')
})

t.test("a gateway's quota ejects no gateway", async t => {
  const { hold, answers, ejections } = await start(t, { ...calls['plain TCP'], caller: 'peer', gatewayQuota: 1 })
  await hold('db')
  t.strictSame(await answers(), [''], 'the connections are refused')
  t.strictSame(await ejections(), [], 'nothing is ejected')
})

for (const [limit, { held, instances, ...options }] of Object.entries(limits)) {
  t.test(`${limit} is passed over at its limit, and only an outage of all instances fails over`, async t => {
    const { first, hold, answers } = await start(t, { ...options, instances: [...instances!, {}] })
    for (let i = 0; i < held; i += 1) await hold('other')
    t.strictSame(await answers(), ['first 1'], 'the instance with room serves')
    await first[1]!.sidecar.close()
    t.strictSame(await answers(), [''], 'the connections are refused when it has stopped')
    await first[0]!.sidecar.close()
    t.strictSame(await answers(), ['standby'], 'they fail over when both have stopped')
  })
}
