// A handshake names only the roots of those who may be calling, and a root that has left the plan is refused by the next one.
import { execFile } from 'node:child_process'
import { X509Certificate } from 'node:crypto'
import t from 'tap'
import { serviceId } from '../../../src/mesh/names/spiffe.ts'
import { muxProtocol } from '../../../src/proxy/identity/tls.ts'
import type { Minted } from '../../support/mint.ts'
import { needsOpenssl } from '../../support/needs.ts'
import { apiInternalSni, apiSni, endAtGateway, sidecarSelf, source, startScene, until } from '../../support/scenes/proxy-scene.ts'

const skip = needsOpenssl()

const northDomain = 'aaaaaaaa-0000-0000-0000-00000000000f.consul'
const northSni = apiSni.replace('partner-east', 'north')

const scene = await startScene()
t.teardown(() => scene.close())
const { mint, eastRoot, westRoot, west } = scene
const northRoot = await mint.root(northDomain)
const north = await mint.leaf(northRoot, { san: `URI:${serviceId(northDomain, 'north', 'web')}` })
const rootsOfNorth = (root: Minted) => ({ trustDomain: northDomain, peer: 'north', exportedPartition: '', pems: [root.certPem] })

/** Calls as a service of north. Returns the roots that the server has named, and whether the app has answered. */
async function handshake(port: number, ...args: string[]): Promise<{ named: string[]; isServed: boolean }> {
  const own = ['s_client', '-connect', `127.0.0.1:${port}`, '-ign_eof', '-cert', north.certPath, '-key', north.keyPath]
  const said = await new Promise<string>(resolve => {
    const { stdin } = execFile('openssl', [...own, ...args], (_error, stdout) => resolve(stdout))
    stdin!.on('error', () => {}).end('GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n')
  })
  const list = /^Acceptable client certificate CA names\n((?:CN.*\n)+)/m.exec(said)?.[1] ?? ''
  const isNamed = ({ certPem }: Minted) => list.includes(new X509Certificate(certPem).subject.slice('CN='.length))
  const named = Object.entries({ local: westRoot, east: eastRoot, north: northRoot }).flatMap(([name, root]) => (isNamed(root) ? name : []))
  return { named, isServed: said.includes('HTTP/1.1 200') }
}

const sidecar = scene.api.port('public')!
west.tell('api-sidecar-proxy', [
  ['self', 'api-sidecar-proxy', sidecarSelf('west', 'api', 'http', scene.apiApp.port, { inboundPeers: ['partner-east', 'north'] })],
  ['roots', 'north', rootsOfNorth(northRoot)],
  ['intentions', 'api', { sources: [source('web', 'allow', 'north')] }],
])
if (!skip) await until(async () => (await handshake(sidecar, '-servername', northSni)).isServed)

await t.test('a sidecar selects the roots by the ClientHello', { skip }, async t => {
  const all = { named: ['local', 'east', 'north'], isServed: true }
  t.same(await handshake(sidecar, '-servername', northSni), { named: ['local', 'north'], isServed: true }, 'the own name')
  t.same(await handshake(sidecar, '-servername', apiSni), { named: ['local', 'east'], isServed: false }, 'the name of another peer')
  const unknown = apiSni.replace('partner-east', 'south')
  t.same(await handshake(sidecar, '-servername', unknown), { named: ['local'], isServed: false }, 'the name of no peer')
  const local = { named: ['local'], isServed: false }
  t.same(await handshake(sidecar, '-servername', apiInternalSni), local, 'an internal name')
  t.same(await handshake(sidecar, '-servername', 'api.example', '-alpn', muxProtocol), local, 'an isthmus proxy with another name')
  t.same(await handshake(sidecar, '-servername', 'api.example'), all, 'another client with another name')
  t.same(await handshake(sidecar, '-noservername'), all, 'no name')
})

await t.test('no cached context outlives a root', { skip }, async t => {
  west.tell('api-sidecar-proxy', [['roots', 'north', rootsOfNorth(await mint.root(northDomain))]])
  await until(async () => !(await handshake(sidecar, '-servername', northSni)).isServed)
  t.same(await handshake(sidecar, '-servername', northSni), { named: ['local'], isServed: false }, 'that of the peer')
  t.same(await handshake(sidecar, '-noservername'), { named: ['local', 'east'], isServed: false }, 'that of all callers')
})

await t.test('more roots than a handshake can name do not lock out local callers', { skip }, async t => {
  const pems = Array.from({ length: 3000 }, () => northRoot.certPem)
  west.tell('api-sidecar-proxy', [['roots', 'north', { ...rootsOfNorth(northRoot), pems }]])
  await until(async () => !(await handshake(sidecar, '-noservername')).named.includes('east'))
  t.same(await handshake(sidecar, '-noservername'), { named: ['local'], isServed: false })
})

await t.test('a gateway that ends TLS names only the roots of the peer in the server name', { skip }, async t => {
  west.tell('gateway', [['roots', 'north', rootsOfNorth(northRoot)]])
  endAtGateway(scene)
  const call = () => handshake(scene.gateway.port('wan')!, '-servername', apiSni)
  await until(async () => (await call()).named[0] === 'east')
  t.same(await call(), { named: ['east'], isServed: false })
})
