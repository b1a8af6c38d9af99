// Repeated handshakes avoid the call of Node that leaks, and a remembered chain neither outlives its root nor hides a new one.
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { createSecureContext, createServer, TLSSocket } from 'node:tls'
import t from 'tap'
import { authenticatePeer } from '../../../src/proxy/identity/peer-chain.ts'
import { readBundle } from '../../../src/proxy/identity/peer-identity.ts'
import { dialTls } from '../../../src/proxy/upstream/dial.ts'
import { Mint, type Minted } from '../../support/mint.ts'

const trustDomain = 'aaaaaaaa-0000-0000-0000-000000000001.consul'
const uri = `spiffe://${trustDomain}/ns/default/dc/dc1/svc/web`

t.test('the issuers of a leaf are read only when they are needed', async t => {
  const mint = new Mint()
  t.teardown(() => mint.remove())
  const [root, otherRoot] = [await mint.root(trustDomain), await mint.root(trustDomain)]
  const upper = await mint.leaf(root, { san: `URI:spiffe://${trustDomain}`, ca: true })
  const lower = await mint.leaf(upper, { san: `URI:spiffe://${trustDomain}`, ca: true })
  const [direct, indirect] = [await mint.leaf(root, { san: `URI:${uri}` }), await mint.leaf(lower, { san: `URI:${uri}` })]
  const options = (chain: Minted[]) => ({ ca: root.certPem, key: chain[0]!.keyPem, cert: chain.map(each => each.certPem).join('\n') })
  const server = createServer({ ...options([direct]), requestCert: true, rejectUnauthorized: false }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(() => server.close())
  const reads = t.capture(TLSSocket.prototype, 'getPeerX509Certificate', Reflect.get(TLSSocket.prototype, 'getPeerX509Certificate'))
  /** For each anchor in turn: whether the server trusts the caller, and the leaking calls of both ends. */
  const handshake = async (chain: Minted[], ...anchors: Minted[]) => {
    const context = createSecureContext(options(chain))
    const target = { sni: 'api', trustDomain, spiffeIds: new Set([uri]), roots: readBundle([root.certPem]), leavesCluster: false, context }
    const [[socket], dialed] = await Promise.all([
      once(server, 'secureConnection') as Promise<[TLSSocket]>,
      dialTls(server.address() as AddressInfo, target, [], 60_000),
    ])
    const seen = anchors.map(anchor => `${authenticatePeer(socket, () => readBundle([anchor.certPem])).ok} ${reads().length}`)
    socket.destroy()
    if (!dialed.ok) throw new Error(dialed.reason)
    dialed.stream.destroy()
    return seen
  }
  t.same(await handshake([direct], root), ['true 0'])
  t.same(await handshake([indirect, lower], lower, upper, root), ['true 0', 'true 1', 'false 0'], 'also when the roots change')
  t.same(await handshake([indirect, lower, upper], root), ['true 1'])
  t.same(await handshake([indirect, lower, upper], root, otherRoot), ['true 0', 'false 1'])

  const sibling = await mint.leaf(lower, { san: `URI:${uri}` })
  t.same(await handshake([sibling, lower, upper], root, otherRoot), ['true 0', 'false 1'], 'a new leaf of a known issuer needs no read')

  let nowMs = performance.now()
  t.capture(performance, 'now', () => nowMs)
  const other = await mint.leaf(upper, { san: `URI:spiffe://${trustDomain}`, ca: true })
  const rejected = await mint.leaf(other, { san: `URI:${uri}` })
  for (const seen of ['false 1', 'false 1', 'false 0']) t.same(await handshake([rejected, other], root), [seen])
  t.same(await handshake([rejected, other], upper), ['true 0'], 'a new root applies at once')
  nowMs += 60_000
  t.same(await handshake([rejected, other, upper], root), ['true 1'], 'a repaired chain within a minute')
})
