// The keys and the policy that a peer sends are untrusted, and so is the key in a caller's ClientHello.
import t from 'tap'
import { keyedLimits } from '../../../src/mesh/catalog/keyed-instances.ts'
import { NodeService } from '../../../src/wire/gen/service.ts'
import { instanceKeyIn, instanceProtocol } from '../../../src/wire/peering/instance-protocol.ts'
import { keyedInstancesOf, withKeyedInstances } from '../../../src/wire/peering/peer-instances.ts'
import * as fc from '../../support/fast-check.ts'

const service = NodeService.decode(new Uint8Array())
const receive = (json: string) => keyedInstancesOf(NodeService.decode(NodeService.encode(withKeyedInstances(service, json)).finish()))
const received = (value: unknown) => receive(JSON.stringify(value))
const key = (i: number) => i.toString(16).padStart(keyedLimits.keyLength, '0')
const weights = { [key(1)]: 1, [key(2)]: 3 }
const many = (count: number) => Object.fromEntries(Array.from({ length: count }, (_, i) => [key(i), 128]))

t.test('keys, weights and the policy arrive', async t => {
  const loadBalancer = { policy: 'ring_hash', hashPolicies: [{ field: 'header', fieldValue: 'x-user' }] }
  t.has(received({ weights, loadBalancer }), { weights, loadBalancer }, 'as they were sent')
  t.equal(Object.keys(received({ weights: many(keyedLimits.instances) })!.weights).length, 1024, 'also the most that are allowed')
  t.equal(keyedInstancesOf(service), undefined, 'a service of Consul has none')
})

t.test('invalid keys or weights are ignored as a whole', async t => {
  const invalid = {
    'a key with a dot': { 'a.b.c.d.e.f0': 1 },
    'a short key': { abc: 1 },
    'a weight of 0': { [key(1)]: 0 },
    'a huge weight': { [key(1)]: 1e9 },
    'too many keys': many(keyedLimits.instances + 1),
    'a list': [key(1)],
  }
  for (const [what, each] of Object.entries(invalid)) t.equal(received({ weights: each }), undefined, what)
})

t.test('a policy cannot make a caller spend much memory or time', async t => {
  const policyOf = (loadBalancer: object) => received({ weights, loadBalancer })!.loadBalancer
  t.has(policyOf({ ringHashConfig: { minimumRingSize: 2 ** 30 } }), { ringHashConfig: { minimumRingSize: 8192 } }, 'a ring is limited')
  t.equal(policyOf({ hashPolicies: Array.from({ length: 17 }, () => ({ sourceIp: true })) }), undefined, 'too many hash policies')
  t.equal(policyOf({ hashPolicies: [{ field: 'header', fieldValue: 'x'.repeat(257) }] }), undefined, 'a long name')
})

t.test('no content of the field throws', async t => {
  await fc.assert(fc.property(fc.oneof(fc.json(), fc.string()), json => receive(json) === undefined))
  await fc.assert(fc.property(fc.uint8Array(), raw => keyedInstancesOf({ ...service, _unknownFields: { 8002: [raw] } }) === undefined))
  await fc.assert(fc.property(fc.jsonValue(), loadBalancer => received({ weights, loadBalancer }) !== undefined))
  t.pass('invalid keys are dropped, and an invalid policy leaves the keys')
})

t.test('only a valid key is read from the offered protocols', async t => {
  t.equal(instanceKeyIn(['h2', instanceProtocol(key(7))]), key(7), 'a valid one')
  for (const each of ['', '__proto__', `${key(7)}\n`, `${key(7)}0`])
    t.equal(instanceKeyIn([instanceProtocol(each)]), undefined, JSON.stringify(each))
})
