// A proxy on another node than the agent's gets its snapshot, its certificate and an answer to `serving`, if its token may write its service.
import { generateKeyPairSync, X509Certificate } from 'node:crypto'
import t from 'tap'
import { refusalOfOrigin } from '../../../../src/agent/apis/http/guard.ts'
import { createCsr } from '../../../../src/lib/tls/signing-request.ts'
import type { SnapshotLine } from '../../../../src/mesh/snapshot/snapshot.ts'
import { internalApi, proxyNode } from '../../../../src/wire/proxies/internal-api.ts'
import { agentWithHttp } from '../../../support/scenes/agent-parts.ts'
import { call } from '../../../support/processes.ts'
import { withTokens } from '../../../support/test-tokens.ts'
import { capabilityHeaders, ownCapabilities } from '../../../../src/wire/snapshots/proxy-capabilities.ts'

const agent = await agentWithHttp({ grpc: false })
t.teardown(() => agent.close())
const tokens = withTokens(agent)
await tokens.set('shop', 'service "shop" { policy = "write" }')
await tokens.set('bank', 'service "bank" { policy = "write" }')
const sidecar = (name: string) => ({
  id: 'p1',
  service: `${name}-sidecar-proxy`,
  kind: 'connect-proxy' as const,
  port: 21_000,
  proxy: { mode: '', meshGateway: {}, expose: { checks: false, paths: [] }, destinationServiceName: name, destinationServiceId: name },
})
// The same id on two nodes.
for (const [node, name, address] of [
  ['n1', 'shop', '10.0.0.1'],
  ['n2', 'bank', '10.0.0.2'],
] as const) {
  await agent.parts.catalog.register({ node, address, service: { id: name, service: name, port: 80 } })
  await agent.parts.catalog.register({ node, address, service: sidecar(name) })
}
const at = (path: string, node: string) => `${path}?${proxyNode}=${node}`
const put = (path: string, token: string, body: object = {}) =>
  call(agent.server.port, path, { method: 'PUT', body, headers: { 'X-Consul-Token': token } })

async function firstSet(node: string, token: string): Promise<SnapshotLine[] | number> {
  const ending = new AbortController()
  const { status, body } = await fetch(`${agent.url}${at(internalApi.snapshot('p1'), node)}`, {
    headers: { 'X-Consul-Token': token, ...capabilityHeaders(ownCapabilities) },
    signal: ending.signal,
  })
  if (status !== 200) return status
  let text = ''
  for await (const chunk of body!.pipeThrough(new TextDecoderStream())) {
    text += chunk
    if (/"kind":"sync".*\n/.test(text)) break
  }
  ending.abort()
  return text
    .trim()
    .split('\n')
    .map(line => JSON.parse(line) as SnapshotLine)
}

t.test('each node has its own proxy of an id, for the token of its service', async t => {
  const selves = await Promise.all(
    [
      ['n1', 'shop'],
      ['N2', 'bank'],
    ].map(async ([node, token]) => {
      const lines = await firstSet(node!, token!)
      const self = Array.isArray(lines) ? lines.find(each => each.kind === 'self') : undefined
      return self?.value && { service: self.value.service, listen: self.value.listen }
    }),
  )
  t.same(selves, [
    { service: 'shop', listen: { address: '10.0.0.1', port: 21_000 } },
    { service: 'bank', listen: { address: '10.0.0.2', port: 21_000 } },
  ])
  t.same(await firstSet('n1', 'bank'), 403, 'the token of another service is denied')
  t.same(await firstSet('n2', ''), 403, 'a request without a token is denied')
  t.same(await firstSet('n3', 'bank'), 404, 'a node without the proxy is not found')
})

t.test('a certificate is signed for the service of the node, and for no other', async t => {
  const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' })
  const uri = (name: string) => `spiffe://${agent.parts.ca.trustDomain}/ns/default/dc/dc1/svc/${name}`
  const sign = (node: string, token: string, name: string) =>
    put(at(internalApi.sign('p1'), node), token, { CSR: createCsr(privateKey, uri(name)) })
  const { status, json } = await sign('n2', 'bank', 'bank')
  t.same(status, 200, 'the request is signed')
  t.same(
    new X509Certificate((json as { CertPEM: string }).CertPEM).subjectAltName,
    `URI:${uri('bank')}`,
    "the certificate is for the node's service",
  )
  t.equal((await sign('n1', 'bank', 'bank')).status, 403)
  t.equal((await sign('n1', 'shop', 'bank')).status, 400)
})

t.test('a proxy of another node reports that it serves', async t => {
  t.equal((await put(at(internalApi.serving('p1'), 'n1'), 'shop')).status, 200)
  t.equal((await put(at(internalApi.serving('p1'), 'n1'), 'bank')).status, 403)
  t.match(await put(internalApi.serving('p1'), 'shop'), { status: 404, text: /no proxy "p1" is registered on this agent/ })
})

t.test('the token of a service registers a node for it, and takes no other', async t => {
  const id = '11111111-1111-4111-8111-111111111111'
  const report = async (node: string, token: string, name = 'shop', more: object = {}) => {
    const body = { ID: id, Address: '10.0.0.3', Services: [{ ID: name, Service: name, Port: 80 }], Checks: [], ...more }
    const { status, text } = await put(internalApi.proxyNode(node), token, body)
    return status === 200 ? 200 : `${status} ${text}`
  }
  t.equal(await report('shop--h1', 'shop'), 200)
  t.match(await report('shop--h1', 'bank'), /^403 .*'service:write' on "shop"/)
  t.match(await report('bank--h1', 'shop'), /^403 .*'node:write' on "bank--h1"/)
  t.match(
    await report('shop--h1', 'bank', 'bank'),
    /^403 .*'service:write' on "shop"/,
    'what is registered there needs its permission, too',
  )
  t.match(await report('db1', 'shop'), /^403 .*'node:write' on "db1"/)
  await tokens.set('nodes', 'service "shop" { policy = "write" } node_prefix "" { policy = "write" }')
  t.equal(await report('db1', 'nodes', 'shop', { ID: id.replaceAll('1', '2') }), 200)
  t.match(await report('alpha', 'nodes'), /^409 node "alpha" is registered by an agent/)
  t.match(await report('n1', 'nodes'), /^409 node "n1" is registered by an agent or another program/)
  t.match(
    await report('shop--h2', 'shop', 'shop', { Checks: [{ CheckID: 'x', ServiceID: 'bank' }] }),
    /^500 check "x" belongs to no service/,
  )
  t.match(await report('shop--h2', 'shop', 'shop', { Address: '' }), /^500 node "shop--h2" has no address/)
  t.match(await report('shop--h2', 'shop', 'shop', { ID: 'x' }), /^500 Bad node ID/)
  t.match(await put(internalApi.proxyNode('shop--h1'), 'bank', { ID: id }), { status: 403 }, 'removing it needs the permission, too')
  t.equal((await put(internalApi.proxyNode('shop--h1'), 'shop', { ID: id })).status, 200)
  t.equal(agent.parts.tables.node('shop--h1').value, undefined)
})

t.test('other machines reach what is for direct connections, and not what is for this machine', t => {
  const elsewhere = { kind: 'tcp', address: '10.0.0.7' } as const
  const loopback = { kind: 'loopback', address: '127.0.0.1' } as const
  const relayed = { kind: 'node', address: '10.0.0.7', node: 'app-1', id: 'x', partition: 'default' } as const
  const direct = { directOnly: 'directly' }
  const local = { localOnly: 'here' }
  t.same(refusalOfOrigin(direct, elsewhere, {}), undefined, 'directOnly admits another host')
  t.same(refusalOfOrigin(direct, elsewhere, { via: '1.1 x' }), 'directly', 'directOnly refuses another host behind an HTTP proxy')
  t.same(refusalOfOrigin(direct, loopback, { via: '1.1 x' }), 'directly', 'directOnly refuses a local HTTP proxy')
  t.same(refusalOfOrigin(local, elsewhere, {}), 'here', 'localOnly refuses another host')
  t.same(refusalOfOrigin(local, loopback, {}), undefined, 'localOnly admits loopback')
  t.same(refusalOfOrigin({}, elsewhere, { via: '1.1 x' }), undefined, 'an unrestricted route admits an HTTP proxy')
  t.same(refusalOfOrigin(direct, relayed, {}), undefined, 'directOnly admits a relayed request')
  t.same(refusalOfOrigin(local, relayed, {}), 'here', 'localOnly refuses a relayed request')
  t.same(refusalOfOrigin({ notRelayed: 'on a server' }, relayed, {}), 'on a server', 'notRelayed refuses a relayed request')
  t.same(refusalOfOrigin({ notRelayed: 'on a server' }, elsewhere, {}), undefined, 'notRelayed admits another host')
  t.end()
})

t.end()
