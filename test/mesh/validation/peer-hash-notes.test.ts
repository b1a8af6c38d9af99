// The note for a hash policy of an exported service, whichever of the two entries is written last.
import t from 'tap'
import { peerHashNotes } from '../../../src/mesh/validation/peer-hash-notes.ts'
import { entryOf } from '../../support/chain-entries.ts'

const resolver = (LoadBalancer: object) => entryOf({ Kind: 'service-resolver', Name: 'api', LoadBalancer })
const hashed = resolver({ Policy: 'ring_hash', HashPolicies: [{ Field: 'header', FieldValue: 'x-user' }] })
const exported = (Name: string) =>
  entryOf({ Kind: 'exported-services', Name: 'default', Services: [{ Name, Consumers: [{ Peer: 'east' }] }] })
const router = entryOf({ Kind: 'service-router', Name: 'api' })

t.test('a hash policy behind a gateway that passes TLS on has a note', async t => {
  const note = /^the HashPolicies of api apply to callers of a peer only .* isthmus_terminate_http/
  t.match(peerHashNotes(hashed, () => [exported('api')]).join(), note)
  t.match(peerHashNotes(exported('*'), () => [hashed, exported('db')]).join(), note)
})

t.test('there is none without a hash policy, without an export, or with a router', async t => {
  const notes = [
    peerHashNotes(resolver({ Policy: 'random' }), () => [hashed, exported('api')]),
    peerHashNotes(hashed, () => [exported('db')]),
    peerHashNotes(hashed, () => [exported('api'), router]),
  ]
  t.same(notes, [[], [], []])
})
