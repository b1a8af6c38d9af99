// The mesh entry of a cluster with a host of `isthmus up`, as written and deleted over the HTTP API.
import t, { type Test } from 'tap'
import { noAddress } from '../../../../src/lib/net/address.ts'
import { sidecarsTokenMeta } from '../../../../src/mesh/catalog/single-host.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'

const ofUp = { [sidecarsTokenMeta]: 'any' }

async function scene(t: Test, NodeMeta: object, Address: string) {
  const agent = await agentWithHttp({ grpc: false })
  t.teardown(() => agent.close())
  /** Returns the response's headers and body, which have its warnings. */
  const send = async (method: string, path: string, body?: object) => {
    const response = await fetch(`${agent.url}/v1/${path}`, { method, ...(body && { body: JSON.stringify(body) }) })
    const text = await response.text()
    if (!response.ok) throw new Error(text)
    return [...response.headers.values(), text].join()
  }
  const Service = { Kind: 'mesh-gateway', Service: 'mesh-gateway', Port: 8504, TaggedAddresses: { wan: { Address, Port: 8443 } } }
  await send('PUT', 'catalog/register', { Node: 'host', Address: '127.0.0.1', NodeMeta, Service })
  await send('PUT', 'config', { Kind: 'mesh', Peering: { PeerThroughMeshGateways: true }, HideTermsFromPeers: true })
  return { send, mesh: () => agent.parts.tables.configEntry('mesh', 'mesh').value }
}

t.test('a public host keeps PeerThroughMeshGateways, and each writer is told so', async t => {
  const { send, mesh } = await scene(t, ofUp, 'vendor.example')
  const omitting = { Kind: 'mesh', TransparentProxy: { MeshDestinationsOnly: true } }
  const check = (what: string, warnings: string) => {
    t.match(warnings, 'PeerThroughMeshGateways stays true', what)
    t.notMatch(warnings, 'removes Peering', what)
    t.equal(mesh()?.peering?.peerThroughMeshGateways, true, what)
  }
  check('a preview', await send('POST', 'isthmus/whatif', { Write: [omitting] }))
  check('the preview of a deletion', await send('POST', 'isthmus/whatif', { Delete: [{ Kind: 'mesh', Name: 'mesh' }] }))
  check('false', await send('PUT', 'config', { Kind: 'mesh', Peering: { PeerThroughMeshGateways: false } }))
  check('an omission', await send('PUT', 'config', omitting))
  t.equal(mesh()?.transparentProxy.meshDestinationsOnly, true, 'the other fields are written')
  check('a deletion', await send('DELETE', 'config/mesh/mesh'))
  t.notOk(mesh()?.transparentProxy.meshDestinationsOnly || mesh()?.hideTermsFromPeers, 'the other fields are deleted')
})

for (const [what, meta, address] of [
  ['a host that only dials out', ofUp, noAddress],
  ['a gateway without up', {}, 'vendor.example'],
] as const)
  t.test(`${what} does not keep PeerThroughMeshGateways`, async t => {
    const { send, mesh } = await scene(t, meta, address)
    await send('PUT', 'config', { Kind: 'mesh' })
    t.equal(mesh()?.peering, undefined)
    await send('DELETE', 'config/mesh/mesh')
    t.equal(mesh(), undefined)
  })
