// Repeated handshakes avoid the call of Node that leaks, and a remembered chain neither outlives its root nor hides a new one.
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { createSecureContext, createServer, TLSSocket } from 'node:tls'
import t from 'tap'
import { trustIntermediates } from '../../../src/lib/tls/tls-trust.ts'
import { authenticatePeer } from '../../../src/proxy/identity/peer-chain.ts'
import { readBundle } from '../../../src/proxy/identity/peer-identity.ts'
import { dialTls } from '../../../src/proxy/upstream/dial.ts'
import { Mint, type Minted } from '../../support/mint.ts'

const trustDomain = 'aaaaaaaa-0000-0000-0000-000000000001.consul'
const uri = `spiffe://${trustDomain}/ns/default/dc/dc1/svc/web`

t.test('the issuers of a leaf are read only when they are needed', async t => {
  const mint = new Mint()
  const [root, otherRoot] = [await mint.root(trustDomain), await mint.root(trustDomain)]
  const upper = await mint.leaf(root, { san: `URI:spiffe://${trustDomain}`, ca: true })
  const lower = await mint.leaf(upper, { san: `URI:spiffe://${trustDomain}`, ca: true })
  const [direct, indirect] = [await mint.leaf(root, { san: `URI:${uri}` }), await mint.leaf(lower, { san: `URI:${uri}` })]
  const options = (chain: Minted[]) => ({ ca: root.certPem, key: chain[0]!.keyPem, cert: chain.map(each => each.certPem).join('\n') })
  const server = createServer({ ...options([direct]), requestCert: true, rejectUnauthorized: false }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.teardown(() => server.close())
  const reads = t.capture(TLSSocket.prototype, 'getPeerX509Certificate', Reflect.get(TLSSocket.prototype, 'getPeerX509Certificate'))
  const dial = (chain: Minted[]) => {
    const context = () => createSecureContext(options(chain))
    const target = { sni: 'api', trustDomain, spiffeIds: new Set([uri]), roots: readBundle([root.certPem]), leavesCluster: false, context }
    return dialTls(server.address() as AddressInfo, target, [], 60_000)
  }
  /** For each anchor in turn: whether the server trusts the caller, and the leaking calls of both ends. */
  const handshake = async (chain: Minted[], ...anchors: Minted[]) => {
    const [[socket], dialed] = await Promise.all([once(server, 'secureConnection') as Promise<[TLSSocket]>, dial(chain)])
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

  const other = await mint.leaf(upper, { san: `URI:spiffe://${trustDomain}`, ca: true })
  const rejected = await mint.leaf(other, { san: `URI:${uri}` })
  for (const seen of ['false 1', 'false 1', 'false 0']) t.same(await handshake([rejected, other], root), [seen])
  t.same(await handshake([rejected, other], upper), ['true 0'], 'a new root applies at once')
  t.same(await handshake([rejected, other, upper], root), ['true 1'], 'a repaired chain is accepted at once')

  const crossed = await mint.leaf(upper, { san: `URI:spiffe://${trustDomain}`, ca: true })
  const revoked = await mint.leaf(crossed, { san: `URI:${uri}` })
  server.setSecureContext({ ...options([direct]), ca: [root.certPem, upper.certPem] })
  trustIntermediates(server)
  t.same(await handshake([revoked, crossed], upper, root), ['true 1', 'false 0'])
  t.same(await handshake([revoked, crossed], upper, root), ['true 0', 'false 1'], 'an open connection loses its root')
  t.same(await handshake([revoked, crossed, upper], root), ['true 1'], 'its leaf is accepted at once with a chain to the remaining root')

  const serving = await mint.leaf(upper, { san: `URI:spiffe://${trustDomain}`, ca: true })
  const served = await mint.leaf(serving, { san: `URI:${uri}` })
  const accepts = async (chain: Minted[]) => {
    server.setSecureContext(options(chain))
    const dialed = await dial([direct])
    if (dialed.ok) dialed.stream.destroy()
    return dialed.ok
  }
  for (const _ of [1, 2, 3]) t.notOk(await accepts([served, serving]), 'a server without a path to the root is rejected')
  t.equal(reads().length, 2, 'its chain is read only twice')
  t.ok(await accepts([served, serving, upper]), 'its repaired chain is accepted at once')
})
