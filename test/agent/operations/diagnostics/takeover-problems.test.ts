// When a public address without connections is reported. test/e2e/up-join.test.ts covers the app that only one host has.
import t from 'tap'
import { takeoverProblems } from '../../../../src/agent/operations/diagnostics/takeover-problems.ts'
import type { TrafficRows, TrafficScene } from '../../../../src/agent/mesh/traffic/traffic-rows.ts'
import { managementAuthorizer } from '../../../../src/mesh/acl/authorizer.ts'
import { sidecarsTokenMeta } from '../../../../src/mesh/catalog/single-host.ts'

const usual = {
  hosts: ['first', 'second'],
  second: { unreachedMs: 120_000 } as object,
  /** The partner's calls in each 10 s, oldest first. */
  calls: [0, 1, 0],
  reversePeers: [] as string[],
  peering: { peerVersion: '0.3.0' } as object,
}

function texts(changes: Partial<typeof usual>): string[] {
  const { hosts, second, calls, reversePeers, peering } = { ...usual, ...changes }
  const gateways = hosts.map(node => ({
    node: { node, meta: { [sidecarsTokenMeta]: 'accessor' } },
    service: { taggedAddresses: { wan: { address: `${node}.example`, port: 8443 } } },
  }))
  const reports = [
    { node: 'first', reversePeers },
    { node: 'second', ...second },
  ]
  const rows = {
    services: [{ traffic: { kind: 'mesh-gateway' }, reports }],
    peers: [{ peer: 'acme', state: 'ACTIVE', history: { calls } }],
  }
  const tables = { gateways: () => ({ value: gateways }), connectInstances: () => ({ value: [] }), peering: () => ({ value: peering }) }
  const found = takeoverProblems(rows as unknown as TrafficRows, { tables } as unknown as TrafficScene, managementAuthorizer)
  return Array.from(found, each => each.text)
}

t.test('an address is reported if a partner must have dialled it', async t => {
  t.match(texts({}), [/^No partner has arrived at second\.example:8443 .* on second/], 'a partner has called')
  t.equal(texts({ calls: [], reversePeers: ['acme'] }).length, 1, 'a partner has sessions with the other gateway')
})

t.test('an address is not reported in ordinary set-ups', async t => {
  t.same(texts({ second: {} }), [], 'a connection has arrived')
  t.same(texts({ hosts: ['second'] }), [], 'there is one host')
  t.same(texts({ second: { unreachedMs: 30_000 }, reversePeers: ['acme'] }), [], 'the gateway has just started')
  t.same(texts({ calls: [0, 0, 0] }), [], 'the partner is idle')
  t.same(texts({ calls: [1, ...Array.from({ length: 9 }, () => 0)] }), [], 'it called before it could know the gateway')
  t.same(texts({ calls: [0, 0, 1] }), [], "its first call may be newer than the gateway's report")
  t.same(texts({ peering: {} }), [], 'it is a guest, or runs Consul')
  t.same(texts({ peering: { ...usual.peering, peerId: 'id' } }), [], 'this side dials it')
})
